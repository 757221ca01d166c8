"""Remembers the fields and parameters that deployments have removed from calls, which old callers may still send.

Nothing else tells a removed field from a field that is yet to be deployed. Each switch carries the history on, in its
`StoredNames`. Going back to an earlier code undoes the history since, so that the fields of the withdrawn code count
as new again.

A release that drops a name from a method's arguments and adds another may have renamed it. Such a name does not count
as removed, so a call that uses the name is rejected.
"""

import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

import msgspec

from raftlog.core.deployment import Code, Deployment, StoredNames
from raftlog.machine.call_layout import has_replaced_field, paths_in
from raftlog.machine.command_catalog import decode_catalog
from raftlog.machine.state_kinds import unwrapped_class, unwrapped_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods, method_name_in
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
    former_results: list[str] = []
    """The paths in results that only other codes had. Going back keeps them, as it keeps the remembered results."""
    approved_timers: list[str] = []
    """The commands whose pending timers the migration to the code in force may misread, as an operator has approved."""


def call_history(
    machine: type[StateMachine],
    code: Code,
    before: Deployment | None,
    catalog: bytes,
    *,
    approved_timers: Collection[str] = (),
) -> StoredNames:
    """Return the history for a switch from `before` to `code`, whose class is `machine`.

    The members' `catalog` stands in for the code `before` if the log has no history for that code.
    """
    if not issubclass(machine := unwrapped_class(machine), Machine):
        return ()
    calls = {name: method.call for method in machine_methods(machine).values() for name in method.call.ids}
    paths = {path for name, call in calls.items() for path in paths_in(call.layout, name)}
    logged = _history_in(before)
    history = logged or _History(sorted(_catalog_paths(catalog)))
    extended = _extended_methods(paths, history.paths, has_names=logged is not None)
    paths |= _result_paths(machine)
    ids, own = [id for id, _ in history.codes], code.id_of_all_hosts
    if own in ids:
        codes = history.codes[: ids.index(own) + 1]
    else:
        # A path of a removed method needs no entry: the whole call fails.
        gone = {path for path in history.paths if path not in paths and _method_in(path) in calls}
        replaced = {path for path in gone if _method_in(path) in extended and not _is_in_result(path)}
        codes = [(id, sorted({*removed} - replaced)) for id, removed in (*history.codes, (own, gone))]
    if len(codes) > _MAX_CODES:
        codes[:2] = [(codes[1][0], sorted({*codes[0][1], *codes[1][1]}))]
    former = {*history.former_results, *filter(_is_in_result, history.paths)}
    predecessor = machine._predecessor
    while predecessor is not None:
        former |= _result_paths(predecessor)
        predecessor = predecessor._predecessor
    signatures = {name: call.signature_hash for name, call in calls.items()}
    history = _History(sorted(paths), codes, signatures, sorted(former - paths), sorted(approved_timers))
    return ((_LABEL, (("", msgspec.json.encode(history).decode()),)),)


def removed_paths(deployment: Deployment | None) -> frozenset[str]:
    """Return the paths that the calls of an earlier code had, and those of the code in force lack."""
    history = _history_in(deployment) or _History()
    return frozenset(path for _, removed in history.codes for path in removed).difference(history.paths)


def signature_in_force(deployment: Deployment | None, name: str) -> int | None:
    """Return the signature of a method in the code in force; None if there is no such method, or no history."""
    return (_history_in(deployment) or _History()).signatures.get(name)


def signatures_in_force(deployment: Deployment) -> dict[str, int]:
    """Return the signatures of the code in force by the names of its methods; empty if there is no history."""
    return (_history_in(deployment) or _History()).signatures


def timers_approved_in(deployment: Deployment) -> list[str]:
    """Return the commands whose pending timers the migration to the code in force may misread."""
    return (_history_in(deployment) or _History()).approved_timers


def would_misread(machine: StateMachine, deployment: Deployment | None, call: bytes, result: bytes) -> bool:
    """Return whether the remembered result of a call has a field that the running class may have renamed."""
    if deployment is None or not (former := _former_results(deployment.names)):
        return False
    if not isinstance(machine := unwrapped_machine(machine), Machine) or not (
        method := machine.method_in(call)
    ):
        return False
    path = f"{method_name_in(call)}/result"
    return any(each.startswith(path) for each in former) and has_replaced_field(
        result, method.call.result_outline, path, former
    )


@lru_cache(maxsize=16)
def _former_results(names: StoredNames) -> frozenset[str]:
    entry = dict(names).get(_LABEL)
    return frozenset(msgspec.json.decode(entry[0][1], type=_History).former_results if entry else ())


def _result_paths(machine: type[StateMachine]) -> set[str]:
    methods = machine_methods(machine).values() if issubclass(machine, Machine) else ()
    return {
        path
        for method in methods
        for name in method.call.ids
        for layout in method.call.result_outline.alternatives
        for path in paths_in(layout, f"{name}/result")
    }


def _extended_methods(paths: Collection[str], before: Collection[str], *, has_names: bool) -> set[str]:
    """Return the methods whose arguments have a new field or parameter. A parameter that has only moved is not new."""
    without_position = partial(re.compile(r"/\d+=").sub, "/=")
    known = set(map(without_position, before))
    return {
        _method_in(path)
        for path in paths
        if without_position(path) not in known and (has_names or "=" not in path)
    }


def _method_in(path: str) -> str:
    return path.partition("/")[0]


def _is_in_result(path: str) -> bool:
    return path.partition("/")[2].startswith("result")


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
