"""The driver that runs a specialized checker on each key of a history and combines the findings."""

from collections.abc import Callable, Hashable, Iterable, Sequence

from jepsen_like.check.errors import UnsupportedHistory
from jepsen_like.check.history import Event, Operation, Value, pair_events
from jepsen_like.check.values import exact
from jepsen_like.check.verdict import Anomaly, Finding, Verdict

UNKNOWN_OPERATION = "unknown-operation"
"""The `Anomaly.kind` of the warning about an operation that a checker does not support."""
_INCONCLUSIVE = frozenset({"no-reads", "no-ids", "no-tokens", "nothing-kept", "nothing-queued"})
"""The kinds of warning that mark a key's history as proving nothing. Such a key counts as neither valid nor unknown."""


def check_per_key(
    history: Iterable[Event], supported: Sequence[str], check: Callable[[list[Operation]], Finding]
) -> Finding:
    """Run `check` on the operations of each key, and combine the results into one finding.

    The verdict is at best UNKNOWN if no key's history proves anything, or if an operation is not in `supported`.
    """
    objects: dict[Hashable, list[Operation]] = {}
    unsupported: dict[str, int] = {}
    for operation in pair_events(list(history)):
        if operation.f not in supported:
            unsupported.setdefault(operation.f, operation.invoked)
        objects.setdefault(exact(operation.key), []).append(operation)
    if not objects:
        return Finding(Verdict.UNKNOWN, remarks=(Anomaly("no-operations", "no client invoked an operation"),))
    findings = [(key, check(operations)) for key, operations in objects.items()]
    anomalies = [_prefix_with_key(anomaly, key) for key, finding in findings for anomaly in finding.anomalies]
    warnings = [_prefix_with_key(warning, key) for key, finding in findings for warning in finding.remarks]
    warnings += [
        Anomaly(UNKNOWN_OPERATION, f"{f} was not checked, only {', '.join(supported)}", event)
        for f, event in unsupported.items()
    ]
    conclusive = [
        finding
        for _, finding in findings
        if not any(warning.kind in _INCONCLUSIVE for warning in finding.remarks)
    ]
    is_unknown = not conclusive or any(finding.verdict is Verdict.UNKNOWN for finding in conclusive)
    return Finding.of(anomalies, warnings, undecided=is_unknown or bool(unsupported))


def _prefix_with_key(anomaly: Anomaly, key: Hashable) -> Anomaly:
    return anomaly if key is None else Anomaly(anomaly.kind, f"{key!r}: {anomaly.sentence}", anomaly.event)


def members(result: Value, operation: Operation) -> Iterable[Value]:
    """Return the elements of an operation's result, treating None as empty.

    Raises:
        UnsupportedHistory: the result is neither a collection nor None.
    """
    if not isinstance(result, list | tuple | set | frozenset | None):
        raise UnsupportedHistory(f"expected a list of elements, found {result!r}: {operation}")
    return () if result is None else result
