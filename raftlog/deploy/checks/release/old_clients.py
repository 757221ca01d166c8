"""Finds the calls that clients of the code in force can no longer make after a release.

A worker process imports the old class, and plays such a client: it generates calls of each method, receives the
rejection that a node would send, and rewrites the call if it can. `main` is the entry point of that process.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from raftlog.checks.generate.calls import CallGenerator
from raftlog.core.deployment import Deployment
from raftlog.deploy.checks.release.findings import Finding, Severity
from raftlog.deploy.old_code.source_store import CodeUnusable, load_stored_class
from raftlog.machine.call_errors import NOT_IN_FORCE
from raftlog.machine.call_layout import compare
from raftlog.machine.method import Method
from raftlog.machine.releases.call_history import eras_of, removed_paths, replaced_paths, signatures_in_force
from raftlog.machine.releases.call_signatures import Adaptation, accepted_in, name_in, signatures_of
from raftlog.machine.result import Refusal, Result
from raftlog.machine.state_kinds import discard_machine
from raftlog.machine.typed_machine import Machine, public_methods
from raftlog.util.process.process_exit import exit_despite_threads
from raftlog.util.worker import ParentProcess, Worker, WorkerEnded
from raftlog.util.worker.calls import Call, serve

_CALLS: Final = 40
"""The number of calls that are generated of each method."""
_REMEDY: Final = (
    "upgrade those clients first if only a result or an error has a field less or a new type, and otherwise together "
    "with the nodes; or keep the old form"
)


def check_old_clients(
    machine: type[Machine], sources: Path | None, before: Deployment, after: Deployment
) -> Iterator[Finding]:
    """Yield what the deployment `after` of a class means for the callers of `before`, whose `sources` may be known."""
    removed = removed_paths(after)
    for path in sorted(removed - removed_paths(before)):
        if (named := re.fullmatch(r"([^/]+)/\d.*[.=]([^/]+)", path)) is not None:
            yield Finding(Severity.CLIENTS, f"{named[1]} ignores the `{named[2]}` that old clients send")
    yield from check_old_subscribers(machine, before, after)
    try:
        if sources is None:
            raise CodeUnusable("no node has its sources")
        rejections = _find_rejections(machine, sources, before.code.spec, after)
    except (CodeUnusable, WorkerEnded, OSError) as error:
        signatures = signatures_in_force(after)
        changed = [name for name, old in signatures_in_force(before).items() if signatures.get(name) != old]
        yield Finding(
            Severity.CLIENTS,
            f"old clients may be rejected for a changed result{''.join(f', or for {name}' for name in changed)}. "
            f"The old class cannot tell more: {error}",
            _REMEDY,
        )
        return
    for name, reason in rejections.items():
        yield Finding(Severity.CLIENTS, f"old clients' calls of {name} are rejected: {reason}", _REMEDY)


def check_old_subscribers(machine: type[Machine], before: Deployment, after: Deployment) -> Iterator[Finding]:
    """Yield the kinds of events whose new form the subscribers of `before` cannot read."""
    for kind in machine.emits:
        path = f"/{kind.__name__}"
        if (old := eras_of(before, path)) and (new := eras_of(after, path)):
            if reason := compare(new[-1].outlines[0], old[-1].outlines[0], path, removed_paths(after)).reason:
                yield Finding(
                    Severity.CLIENTS,
                    f"old subscribers stop at the first new event {kind.__name__}: {reason}",
                    "upgrade those subscribers first, or keep the old form",
                )


def _find_rejections(machine: type[Machine], sources: Path, spec: str, after: Deployment) -> dict[str, str]:
    """Return a reason for each old method of which some call is rejected."""
    with Worker((sys.executable, "-m", __name__), hash_seed=1, own_group=True) as worker:
        calls = Call(_OldClient.generate, str(sources), spec).ask(worker, CodeUnusable)
        signatures, removed = signatures_of(machine, replaced_paths(after)), removed_paths(after)
        responses = [signatures.rejection(body, signature, removed) for body, signature in calls]
        rejected = [
            (body, each) for (body, _), each in zip(calls, responses, strict=True) if each is not None
        ]
        rewritten = Call(_OldClient.rewrite, rejected).ask(worker, CodeUnusable)
    instance, reasons = machine(), dict[str, str]()
    for (old, _), (body, reason) in zip(rejected, rewritten, strict=True):
        if not reason and (method := machine.method_in(body)) is not None:
            reason = instance.check(body, query=method.call.is_query) or ""
        if reason:
            reasons.setdefault(name_in(old), reason)
    discard_machine(instance)
    return reasons


class _OldClient:
    """A client with the old class, in the worker process."""

    def __init__(self) -> None:
        self._methods: dict[str, Method[..., ..., object]] = {}

    def generate(self, sources: str, spec: str) -> list[tuple[bytes, int]]:
        """Import the class, and return calls of its methods, each with the signature that a client declares."""
        machine = load_stored_class(Path(sources), spec)
        assert issubclass(machine, Machine), "the log has the signatures of this class"
        generator, methods = CallGenerator(machine, Random(0)), public_methods(machine).values()
        self._methods = {method.call.ids[0]: method for method in methods}
        return [
            (generator.generate_call(method), method.call.full_signature)
            for method in methods
            for _ in range(_CALLS)
        ]

    def rewrite(self, rejected: list[tuple[bytes, Result]]) -> list[tuple[bytes, str]]:
        """Return each call as the client would send it again, or else the reason why the client gives up."""
        outcomes = []
        for body, rejection in rejected:
            accepted = accepted_in(rejection)
            assert accepted is not None, "the signature was rejected"
            outcome = Adaptation(self._methods[name_in(body)].call, accepted).rewrite(body)
            if isinstance(outcome, bytes):
                outcomes.append((outcome, ""))
            else:
                reason = msgspec.msgpack.decode(outcome.body, type=Refusal).reason
                outcomes.append(
                    (b"", reason.removeprefix(NOT_IN_FORCE).partition(". Nothing was applied")[0])
                )
        return outcomes


def main() -> None:
    """Serve the requests of the parent process until it disconnects."""
    serve(ParentProcess(), _OldClient())
    exit_despite_threads(0)


if __name__ == "__main__":
    main()
