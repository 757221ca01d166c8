"""Resolves the nodes that a test's faults name, such as `leader`, once for all faults that begin together."""

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from jepsen_like.faults import FixtureFault, OneWay, Partition, SlowLink
from jepsen_like.faults.base import NODE_FIELDS
from jepsen_like.faults.links import one_way


def named_nodes(*faults: FixtureFault) -> tuple[str, ...]:
    """Return the distinct names of nodes in the faults, in order."""
    return tuple(dict.fromkeys(name for fault in faults for name in fault.named_nodes()))


def may_cut_off(faults: Sequence[FixtureFault], node: str) -> bool:
    """Return whether faults may keep a node from reaching a leader."""
    return any(isinstance(fault, Partition | OneWay) and node in named_nodes(fault) for fault in faults)


def resolved(
    faults: Sequence[FixtureFault], names: Mapping[str, str], nodes: Sequence[str]
) -> list[FixtureFault]:
    """Return the faults with each name replaced, and with the other `nodes` opposite a partition's only side.

    Raises:
        ValueError: the faults name only links from a node to itself, or a partition has no second side.
    """
    found: list[FixtureFault] = []
    for fault in faults:
        fields = {
            field: _renamed(getattr(fault, field), names) for field in NODE_FIELDS if hasattr(fault, field)
        }
        match fault := replace(fault, **fields):
            case Partition(sides=[side]):
                found.append(replace(fault, sides=(side, tuple(node for node in nodes if node not in side))))
            case SlowLink() if fault.origin == fault.target:
                pass
            case OneWay() if not any(one_way(fault.origins, fault.targets)):
                pass
            case OneWay(origins=[origin]):
                found.append(replace(fault, targets=tuple(node for node in fault.targets if node != origin)))
            case _:
                found.append(fault)
    for fault in found:
        if isinstance(fault, Partition):
            check_sides(fault)
    if not found:
        raise ValueError("a node has no link to itself: name two different nodes")
    return list(dict.fromkeys(found))


def check_sides(partition: Partition) -> None:
    """Raise ValueError if a partition cuts no link, because it has no second side."""
    if sum(map(bool, partition.sides)) < 2:
        raise ValueError(
            f"a partition needs a node on each of two sides, such as ['n1'] and ['n2', 'n3'], "
            f"not {list(partition.sides)}"
        )


def _renamed(value: Any, names: Mapping[str, str]) -> Any:
    if isinstance(value, str):
        return names[value]
    items = tuple(_renamed(item, names) for item in value)
    return tuple(dict.fromkeys(items)) if all(isinstance(item, str) for item in items) else items
