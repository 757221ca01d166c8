"""Records how each release of a class has changed its calls and outputs, because old callers may still use them.

Nothing else tells a removed field from a field that is yet to be deployed. Each switch carries the history on, in its
`StoredNames`. Going back to an earlier code undoes the removals since, so that the fields of the withdrawn code count
as new again.

A release that drops a name from a method's arguments and adds another may have renamed it. Such a name counts as
*replaced* instead of removed, so a call that uses the name is rejected.

Remembered results and retained events outlive their code, so the history also keeps the outlines of earlier outputs.
"""

import re
import zlib
from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache, partial
from typing import Final, NamedTuple

import msgspec

from raftlog.core.deployment import Code, Deployment, StoredNames
from raftlog.core.ids import Index
from raftlog.machine.call_layout import Part, compare, outline_of, paths_in
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.type_tree import type_tree
from raftlog.past.catalog_paths import catalog_paths

_LABEL: Final = "calls"
_MAX_CODES: Final = 100
"""How many earlier codes are told apart. What older codes have removed is kept for good."""
_THIS_SWITCH: Final = (1 << 63) - 1
"""Stands for the index of the switch that holds a history."""
_REPLACED: Final = "!"
"""The prefix that marks a replaced path among the removed paths."""


class Era(NamedTuple):
    """The outlines that one output has from an index on: that of the newest class, and those of its predecessors."""

    since: Index
    outlines: tuple[Part, ...]


class _History(msgspec.Struct):
    paths: list[str] = []
    """The paths of the code in force (`raftlog.machine.call_layout`)."""
    codes: list[tuple[str, list[str]]] = []
    """The codes that lead to the code in force, oldest first, each with the paths that it has removed or replaced."""
    signatures: dict[str, int] = {}
    """The signatures of the code in force, by the names and aliases of its methods."""
    outputs: bytes = b""
    """The compressed eras of each output by its path. Going back keeps them, as it keeps results and events."""
    approved_timers: list[str] = []
    """The commands whose pending timers the migration to the code in force may misread, as an operator has approved."""


def call_history(
    machine: type[StateMachine],
    code: Code,
    before: Deployment | None,
    catalog: bytes,
    *,
    running_version: int = 0,
    approved_timers: Collection[str] = (),
) -> StoredNames:
    """Return the history for a switch from `before` to `code`, whose class is `machine`.

    The members' `catalog` stands in for the code `before` if the log has no history for that code. The predecessors
    from `running_version` on may still run after the switch.
    """
    if not issubclass(machine := unwrapped_class(machine), Machine):
        return ()
    calls = {name: method.call for method in machine_methods(machine).values() for name in method.call.ids}
    paths = {path for name, call in calls.items() for path in paths_in(call.layout, name)}
    logged = _history_in(before)
    history = logged or _History(sorted(catalog_paths(catalog)))
    extended = _extended_methods(paths, history.paths, has_names=logged is not None)
    outputs, rearranged = dict(outputs_in(before)), set[str]()
    for path, versions in _outputs_by_version(machine).items():
        newest = versions[0][1]
        paths.update(inner for layout in newest.alternatives for inner in paths_in(layout, path))
        running = _distinct([newest, *(part for version, part in versions if version >= running_version)])
        former = outputs[path][-1].outlines[:1] if path in outputs else running
        if before is not None and any(compare(newest, each, path).is_rearranged for each in former):
            rearranged.add(f"{_method_in(path)}/result")
        # Any predecessor may have written the outputs from before the history.
        eras = outputs.get(path) or [Era(0, _distinct([part for _, part in versions]))]
        outputs[path] = eras if eras[-1].outlines == running else _merged([*eras, Era(_THIS_SWITCH, running)])
    ids, own = [id for id, _ in history.codes], code.id_of_all_hosts
    if own in ids:
        codes = history.codes[: ids.index(own) + 1]
    else:
        # A path of a removed method needs no entry: the whole call fails.
        gone = {path for path in history.paths if path not in paths and _method_in(path) in ("", *calls)}
        replaced = {path for path in gone if _method_in(path) in extended and not _is_in_output(path)}
        gone |= {_REPLACED + path for path in replaced | rearranged}
        # A path that a code has again starts anew.
        void = replaced | {_REPLACED + path for path in paths}
        codes = [(id, sorted({*removed} - void)) for id, removed in (*history.codes, (own, gone))]
    if len(codes) > _MAX_CODES:
        codes[:2] = [(codes[1][0], sorted({*codes[0][1], *codes[1][1]}))]
    signatures = {name: call.signature_hash for name, call in calls.items()}
    packed = zlib.compress(msgspec.msgpack.encode(outputs))
    history = _History(sorted(paths), codes, signatures, packed, sorted(approved_timers))
    return ((_LABEL, (("", msgspec.json.encode(history).decode()),)),)


def removed_paths(deployment: Deployment | None) -> frozenset[str]:
    """Return the paths that an earlier code had, and that the code in force lacks without a replacement."""
    history = _history_in(deployment) or _History()
    paths = (path for _, removed in history.codes for path in removed if not path.startswith(_REPLACED))
    return frozenset(paths).difference(history.paths)


def replaced_paths(deployment: Deployment | None) -> frozenset[str]:
    """Return the paths of arguments that a code may have renamed, and `NAME/result` if that holds for an output."""
    codes = (_history_in(deployment) or _History()).codes
    return frozenset(path[1:] for _, removed in codes for path in removed if path.startswith(_REPLACED))


def signature_in_force(deployment: Deployment | None, name: str) -> int | None:
    """Return the signature of a method in the code in force; None if there is no such method, or no history."""
    return (_history_in(deployment) or _History()).signatures.get(name)


def signatures_in_force(deployment: Deployment) -> dict[str, int]:
    """Return the signatures of the code in force by the names of its methods; empty if there is no history."""
    return (_history_in(deployment) or _History()).signatures


def timers_approved_in(deployment: Deployment) -> list[str]:
    """Return the commands whose pending timers the migration to the code in force may misread."""
    return (_history_in(deployment) or _History()).approved_timers


def eras_of(deployment: Deployment | None, path: str) -> Sequence[Era]:
    """Return the eras of an output, oldest first; none if the log has no history for the output."""
    return outputs_in(deployment).get(path, ())


def outputs_in(deployment: Deployment | None) -> Mapping[str, list[Era]]:
    """Return the eras of all outputs by their paths."""
    history = _history_in(deployment)
    return (
        _decode_outputs(history.outputs, deployment.since)
        if deployment and history and history.outputs
        else {}
    )


def _outputs_by_version(machine: type[StateMachine]) -> dict[str, list[tuple[int, Part]]]:
    """Return the outline of each output by its path, followed by the outlines in the class's predecessors."""
    methods = machine_methods(machine).values() if issubclass(machine, Machine) else ()
    outlines = {f"/{kind.__name__}": outline_of(type_tree(kind), kind.__name__) for kind in machine.emits}
    outlines |= {
        f"{name}/{part.name}": part
        for method in methods
        for name in method.call.ids
        for part in method.call.outputs
    }
    earlier = {} if machine._predecessor is None else _outputs_by_version(machine._predecessor)
    return earlier | {
        path: [(machine.version, part), *earlier.get(path, ())] for path, part in outlines.items()
    }


def _distinct(outlines: Sequence[Part]) -> tuple[Part, ...]:
    return tuple(dict.fromkeys(outlines))


def _merged(eras: list[Era]) -> list[Era]:
    """Limit the number of eras, by joining the oldest two."""
    if len(eras) <= _MAX_CODES:
        return eras
    return [Era(0, _distinct([*eras[0].outlines, *eras[1].outlines])), *eras[2:]]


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


def _is_in_output(path: str) -> bool:
    return not path.partition("/")[2][:1].isdigit()


def _history_in(deployment: Deployment | None) -> _History | None:
    """Return a deployment's history, which the caller must not change."""
    entry = None if deployment is None else dict(deployment.names).get(_LABEL)
    return _decode_history(entry[0][1]) if entry else None


_decode_history = lru_cache(maxsize=16)(msgspec.json.Decoder(_History).decode)


@lru_cache(maxsize=64)
def _decode_outputs(packed: bytes, since: Index) -> Mapping[str, list[Era]]:
    outputs = msgspec.msgpack.decode(zlib.decompress(packed), type=dict[str, list[Era]])
    # This resolves `_THIS_SWITCH`. A new shard also dates back the switches that have followed its parent's seal.
    return {
        path: [era._replace(since=min(era.since, since)) for era in eras] for path, eras in outputs.items()
    }
