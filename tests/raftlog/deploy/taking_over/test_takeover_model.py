"""Generated pairs of classes and states, against a model of which changes pass, need approval or are rejected."""

from contextlib import nullcontext
from copy import deepcopy
from dataclasses import field, make_dataclass
from random import Random
from typing import NamedTuple, TypedDict
from uuid import uuid4

import msgspec
import pytest
from pydantic import Field, create_model

from raftlog import Machine, Table
from raftlog.deploy.taking_over.losses import NameReplaced
from raftlog.machine.applying.applier import Applier
from raftlog.machine.saving.stream_format import SnapshotRefused
from statemachines.kv import KeyValue
from tests.raftlog.deploy.taking_over.support import deployed, take_over
from tests.support.codes import code_named
from tests.support.logs import Log, snapshot

VALUES = {
    int: [0, 1, 500],
    str: ["", "tea", "jam"],
    float: [0.0, 0.5, 2.5],
    tuple[int, ...]: [(), (1,), (2, 3)],
}
KINDS = (
    "dataclass",
    "slots",
    "struct",
    "sparse struct",
    "model",
    "TypedDict",
    "attributes",
    "atomic",
    "composed",
)
OTHER = make_dataclass("Other", [("d", int, 0), ("e", int, 0)])


class Name(NamedTuple):
    hint: type
    default: object
    varies: bool = False


def unique() -> str:
    return uuid4().hex


def row_class(kind: str, names: dict[str, Name]) -> type:
    if kind == "TypedDict":
        return TypedDict("Row", {name: each.hint for name, each in names.items()}, total=False)
    varying = {"model": Field, "struct": msgspec.field, "sparse struct": msgspec.field}.get(kind, field)
    fields = [
        (name, each.hint, varying(default_factory=unique) if each.varies else each.default)
        for name, each in names.items()
    ]
    if kind == "model":
        return create_model("Row", **{name: (hint, default) for name, hint, default in fields})
    if kind.endswith("struct"):
        return msgspec.defstruct("Row", fields, omit_defaults=kind == "sparse struct")
    return make_dataclass("Row", fields, slots=kind == "slots")


NESTINGS = {
    "alone": lambda hint, value: (hint | None, value),
    "list": lambda hint, value: (list[hint], [value]),
    "dict": lambda hint, value: (dict[int, hint], {7: value}),
    "tuple": lambda hint, value: (tuple[int, hint], (1, value)),
    "field": lambda hint, value: (box := make_dataclass("Box", [("inner", hint)]), box(value)),
    "NamedTuple": lambda hint, value: (pair := NamedTuple("Pair", [("inner", hint)]), pair(value)),
    "union": lambda hint, value: (list[hint | OTHER], [OTHER(), value]),
}


def build(
    kind: str, names: dict[str, Name], nesting: list[str], mapping: type, values: dict
) -> tuple[type, dict]:
    """Return a class that has these names somewhere, and the attributes of a state with these values."""
    if kind in ("attributes", "atomic", "composed"):
        base, hints = (
            KeyValue if kind == "composed" else Machine,
            {name: each.hint for name, each in names.items()},
        )

        def initialise(self) -> None:
            base.__init__(self)
            for name, each in names.items():
                setattr(self, name, unique() if each.varies else each.default)

        body = {"__annotations__": hints, "__init__": initialise}
        return type("Shop", (base,), body, atomic=kind == "atomic"), values
    hint = row_class(kind, names)
    value = hint(**values)
    for step in nesting:
        hint, value = NESTINGS[step](hint, value)
    body = {
        "__annotations__": {"rows": mapping[str, hint]},
        "__init__": lambda self: setattr(self, "rows", {}),
    }
    return type("Shop", (Machine,), body), {"rows": {"k": value}}


@pytest.mark.parametrize("first", range(0, 400, 20))
def test_the_outcome_depends_on_the_values_and_names_alone(first):
    for seed in range(first, first + 20):
        try:
            check(Random(seed))
        except BaseException as error:
            error.add_note(f"seed {seed}")
            raise


def check(random: Random) -> None:
    def new_name() -> Name:
        return Name(hint := random.choice(list(VALUES)), random.choice(VALUES[hint]))

    kind = random.choice(KINDS)
    before = {name: new_name() for name in "abc"}
    values = {name: random.choice(VALUES[each.hint]) for name, each in before.items()}
    removed = random.sample("bc", random.randrange(3))
    added = {name: new_name() for name in random.sample("de", random.randrange(3))}
    if is_rejected := bool(added) and kind != "TypedDict" and random.random() < 0.25:
        added[min(added)] = Name(str, None, varies=True)
    after = {name: each for name, each in before.items() if name not in removed} | added
    kept = {name: value for name, value in values.items() if name not in removed}
    nesting = random.sample(sorted(NESTINGS), random.randrange(3))
    # A key of a TypedDict has no default.
    lost = [name for name in removed if values[name] != before[name].default or kind == "TypedDict"]

    machine, state = build(kind, before, nesting, random.choice([dict, Table]), values)
    old = deployed(machine, Log())
    for name, value in deepcopy(state).items():
        setattr(old.machine, name, value)
    new, expected = build(kind, after, nesting, random.choice([dict, Table]), kept)

    if is_rejected:
        with pytest.raises(SnapshotRefused, match=rf"\b{min(added)}\b.*constant default"):
            take_over(old, new, accepts_loss=True)
        return
    needs_approval = bool(lost and added)
    with (
        pytest.raises(NameReplaced, match=rf"\.{min(lost)} would be lost")
        if needs_approval
        else nullcontext()
    ):
        take_over(old, new)
    taken = take_over(old, new, accepts_loss=needs_approval)
    assert set(lost) <= {place[-1] for place in taken.dropped} <= set(removed)
    restarted = Applier(new, code=code_named("New")).rebuild(snapshot(old))
    for restored in (taken.state.machine, restarted.machine):
        for name, value in expected.items():
            assert (dict(restored.rows) if name == "rows" else getattr(restored, name)) == value
