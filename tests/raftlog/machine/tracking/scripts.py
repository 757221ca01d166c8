"""Generates classes, and runs scripts of generated changes on their states."""

import random
from contextlib import suppress

from raftlog import Context, Machine, Table, command, query
from raftlog.machine.tracking.value_tree import nodes_in
from tests.raftlog.machine.tracking.generated import changed, describe, generate_attribute
from tests.raftlog.machine.tracking.support import Rejected


def run_script(state, types, rng, savepoint, depth=0):
    for _ in range(rng.randint(1, 5)):
        name = rng.choice(list(types))
        if depth < 2 and rng.random() < 0.15:
            with suppress(Rejected), savepoint():
                run_script(state, types, rng, savepoint, depth + 1)
                if rng.random() < 0.6:
                    raise Rejected
        elif rng.random() < 0.08:
            twin = name[:-1] + "xy"[name.endswith("x")]
            values = getattr(state, name), getattr(state, twin)
            setattr(state, name, values[1])
            setattr(state, twin, values[0])
        elif (new := changed(types[name], old := getattr(state, name), rng)) is not old:
            setattr(state, name, new)


def spoil(state, types, rng, ending):
    """Store a mistyped value at any depth, or one node in two places. Return whether the state has a place for that."""
    name = rng.choice(list(types))
    nodes = list(nodes_in(getattr(state, name)))
    if ending == "share":
        setattr(state, name[:-1] + "xy"[name.endswith("x")], getattr(state, name))
        return bool(nodes)
    lists = [node for node in nodes if isinstance(node, list)]
    if lists:
        rng.choice(lists).append(1j)
    else:
        setattr(state, name, 1j)
    return True


def generate_class(rng, table_chance=0.2):
    kinds = [generate_attribute(rng) for _ in range(2)]
    types = {f"value{number}{twin}": kind for number, kind in enumerate(kinds) for twin in "xy"}

    def initialize(self):
        for name, kind in types.items():
            setattr(self, name, kind.make(random.Random(name)))

    @command(errors=[Rejected])
    def change(self, context: Context, seed: int, ending: str) -> None:
        run_script(self, types, rng := random.Random(seed), context.savepoint)
        if ending == "error":
            raise Rejected
        if ending == "fault" or (ending in ("mistype", "share") and not spoil(self, types, rng, ending)):
            raise TypeError("a fault")

    @query
    def look(self, seed: int) -> str:
        run_script(self, types, random.Random(seed), None, depth=2)
        return describe([getattr(self, name) for name in types])

    @query
    def read(self, name: str) -> str:
        return describe(getattr(self, name))

    hints = {name: kind.hint for name, kind in types.items()}
    hints |= {"rows": Table[int, int]} if rng.random() < table_chance else {}
    members = {"__annotations__": hints, "__init__": initialize, "change": change, "look": look, "read": read}
    return type("Generated", (Machine,), members), types, initialize


def contents(state, types):
    return {name: describe(getattr(state, name)) for name in types}
