"""Reads JSON arguments for callers whose class may differ from the node's.

A node reads JSON with its own class, and rejects every unknown field. That rejection is not final if other code is in
force, and is not due if a deployment has removed the field.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

import msgspec
from msgspec import Raw

from raftlog.core.ids import GroupId
from raftlog.machine.call_layout import Form, Layout
from raftlog.machine.method import Call
from raftlog.machine.releases.call_history import signature_in_force
from raftlog.node import Node
from raftlog.server.services.failures import CallFailure, FailureKind
from raftlog.server.services.routing import RunningMachine
from raftlog.util.event_loop import thread_if_large

_split = msgspec.json.Decoder(dict[str, Raw] | list[Raw]).decode


async def read_json[T](
    node: Node, machine: RunningMachine, call: Call, content: bytes, read: Callable[[bytes], T]
) -> T:
    """Return `read(content)`, or else what `read` returns without the fields that deployments have removed.

    Raises:
        CallFailure: the content does not fit the node's class, but the method is different in the code in force.
        ValueError, TypeError: as `read` does.
    """
    try:
        return await thread_if_large(len(content), partial(read, content))
    except (ValueError, TypeError) as error:
        reject_unless_in_force(node, machine, call.ids[0], call, f"{call.where}: {error}")
        # A shard that has yet to switch would keep the field.
        groups = _groups(machine)
        if not all(map(node.serves, groups)):
            raise
        if not (
            removed := frozenset.intersection(*(node.replica(each).signatures.removed for each in groups))
        ):
            raise
    shorten = partial(_without, removed, content, [call.layout], call.ids[0])
    return await thread_if_large(len(content), lambda: read(shorten()))


def reject_unless_in_force(
    node: Node, machine: RunningMachine, name: str, own: Call | None, problem: str
) -> None:
    """Raise a retryable `CallFailure` if the code in force may accept a call that the node's class does not.

    `own` is the method called `name` in the node's class, if there is one.
    """
    for group in _groups(machine):
        if node.stands_by(group):
            signature = signature_in_force(node.replica(group).state.keeper.deployment, name)
            if signature is not None and (own is None or signature != own.signature_hash):
                raise CallFailure(
                    FailureKind.UNAVAILABLE,
                    f"{problem}. This node's class is not in force, and the class in force may accept the call: ask "
                    "another node, or call again after the deployment",
                )


def _groups(machine: RunningMachine) -> list[GroupId]:
    return [GroupId(machine.group + shard) for shard in range(max(machine.shards, 1))]


def _without(removed: Collection[str], content: bytes, layouts: Sequence[Layout], path: str) -> bytes:
    """Return a JSON value, which has one of the `layouts`, without the fields whose paths are in `removed`."""
    if not any(each.startswith(path) for each in removed) or not any(layout.parts for layout in layouts):
        return content
    try:
        value = _split(content)
    except ValueError, RecursionError:
        return content
    kept = dict[Any, Raw]()
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        if places := [place for layout in layouts if (place := _place_of(key, layout, path))]:
            inner = [layout for _, alternatives in places for layout in alternatives]
            kept[key] = Raw(_without(removed, bytes(item), inner, places[0][0]))
        elif not _is_removed(key, removed, path, is_tagged=any(layout.tag is not None for layout in layouts)):
            kept[key] = item
    return msgspec.json.encode(kept if isinstance(value, dict) else [*kept.values()])


def _place_of(key: str | int, layout: Layout, path: str) -> tuple[str, Sequence[Layout]] | None:
    """Return the path and the types of the part of a layout that has a JSON key or position, or None."""
    if layout.form is (Form.DICT if isinstance(key, str) else Form.ITEMS):
        return path, layout.parts[-1].alternatives
    for at, part in enumerate(layout.parts):
        if layout.form is Form.POSITIONAL and key in (at, part.name):
            return f"{path}/{at + (layout.tag is not None)}", part.alternatives
        if layout.form in (Form.NAMED, Form.MODEL) and key == part.name:
            return f"{path}.{key}", part.alternatives
    return None


def _is_removed(key: str | int, removed: Collection[str], path: str, *, is_tagged: bool) -> bool:
    if isinstance(key, int):
        return f"{path}/{key + is_tagged}" in removed
    positional = (each.removeprefix(f"{path}/").partition("=") for each in removed)
    return f"{path}.{key}" in removed or any(at.isdigit() and name == key for at, _, name in positional)
