"""Remembers the fields and parameters that deployments have removed from calls, which old callers may still send.

Nothing else tells a removed field from a field that is yet to be deployed. Each switch carries the history on, in its
`StoredNames`. Going back to an earlier code undoes the history since, so that the fields of the withdrawn code count
as new again.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec

from raftlog.core.deployment import Code, Deployment, StoredNames
from raftlog.machine.call_layout import paths_in
from raftlog.machine.command_catalog import decode_catalog
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.codec import TYPE_KEY

_LABEL: Final = "calls"
_MAX_CODES: Final = 100
"""How many earlier codes are told apart. What older codes have removed is kept for good."""


class _History(msgspec.Struct):
    paths: list[str] = []
    """The paths of the code in force (`raftlog.machine.call_layout`)."""
    codes: list[tuple[str, list[str]]] = []
    """The codes that lead to the code in force, oldest first, each with the paths that it has removed."""
    signatures: dict[str, int] = {}
    """The signatures of the code in force, by the names and aliases of its methods."""


def call_history(
    machine: type[StateMachine], code: Code, before: Deployment | None, catalog: bytes
) -> StoredNames:
    """Return the history for a switch from `before` to `code`, whose class is `machine`.

    The members' `catalog` stands in for the code `before` if the log has no history for that code.
    """
    if not issubclass(machine := unwrapped_class(machine), Machine):
        return ()
    calls = {name: method.call for method in machine_methods(machine).values() for name in method.call.ids}
    paths = {path for name, call in calls.items() for path in paths_in(call.layout, name)}
    history = _history_in(before) or _History(sorted(_catalog_paths(catalog)))
    ids, own = [id for id, _ in history.codes], code.id_of_all_hosts
    if own in ids:
        codes = history.codes[: ids.index(own) + 1]
    else:
        # A path of a removed method needs no entry: the whole call fails.
        removed = (path for path in history.paths if path not in paths and path.partition("/")[0] in calls)
        codes = [*history.codes, (own, sorted(removed))]
    if len(codes) > _MAX_CODES:
        codes[:2] = [(codes[1][0], sorted({*codes[0][1], *codes[1][1]}))]
    history = _History(sorted(paths), codes, {name: call.signature_hash for name, call in calls.items()})
    return ((_LABEL, (("", msgspec.json.encode(history).decode()),)),)


def removed_paths(deployment: Deployment | None) -> frozenset[str]:
    """Return the paths that the calls of an earlier code had, and those of the code in force lack."""
    history = _history_in(deployment) or _History()
    return frozenset(path for _, removed in history.codes for path in removed).difference(history.paths)


def signature_in_force(deployment: Deployment | None, name: str) -> int | None:
    """Return the signature of a method in the code in force; None if there is no such method, or no history."""
    return (_history_in(deployment) or _History()).signatures.get(name)


def _history_in(deployment: Deployment | None) -> _History | None:
    entry = None if deployment is None else dict(deployment.names).get(_LABEL)
    return msgspec.json.decode(entry[0][1], type=_History) if entry else None


def _catalog_paths(catalog: bytes) -> set[str]:
    """Return the paths of the fields in a catalog. It has no names of parameters, and no queries."""

    def fields(shape: Any, path: str) -> Iterator[str]:
        for item in shape if isinstance(shape, list) else ():
            yield from fields(item, path)
        for name, inner in shape.items() if isinstance(shape, dict) else ():
            if name == TYPE_KEY and isinstance(inner, dict):
                yield from fields([*inner.values()], path)
            elif not str(name).startswith("$"):
                yield f"{path}.{name}"
                yield from fields(inner, f"{path}.{name}")

    with suppress(ValueError):  # the members have not agreed on a catalog
        return {
            path
            for name, shapes in decode_catalog(catalog).items()
            for position, shape in enumerate(shapes, 1)
            for path in (f"{name}/{position}", *fields(shape, f"{name}/{position}"))
        }
    return set()
