"""`RenamedFrom`: its rules, JSON, and the crossings that `test_release_pairs` does not generate."""

from dataclasses import dataclass, make_dataclass
from typing import Annotated, Literal, TypedDict

import msgspec
import pydantic
import pytest
from pydantic.alias_generators import to_camel

from raftlog import (
    ByKey,
    Machine,
    MachineError,
    MachineRefused,
    RenamedFrom,
    Table,
    check_machine,
    check_upgrade,
    command,
)
from raftlog.core.versions import LEVEL
from raftlog.deploy.taking_over.takeover import StateLost
from raftlog.machine.as_json.json_calls import error_fields, read_words
from raftlog.machine.as_json.json_form import BadJson, Components, form_of
from raftlog.machine.routing.division import attributes_marked
from raftlog.machine.values.codec import STATE, decoder, own_encoder
from raftlog.machine.values.type_tree import UnsupportedType, is_native, type_tree
from raftlog.past.levels import RELEASE_0_6
from statemachines.kv import KeyValue
from tests.raftlog.deploy.release_pairs import release_pair
from tests.raftlog.deploy.taking_over.support import deployed, shop, take_over
from tests.support.logs import Log, Replica, snapshot

Cost = Annotated[int, RenamedFrom("price")]


@dataclass
class Line:
    price: int = 0


@dataclass
class RenamedLine:
    cost: Cost = 0


@dataclass
class TwiceRenamedLine:
    cents: Annotated[int, RenamedFrom("price", "cost")] = 0


@dataclass
class UndeclaredLine:
    cost: int = 0


class Short(MachineError):
    cost: Cost


class ShortWithInit(MachineError):
    def __init__(self, cost: Cost) -> None: ...


class Till(Machine):
    @command
    def pay(self, cost: Cost) -> None: ...


@dataclass
class Swapped:
    a: Annotated[int, RenamedFrom("b")]
    b: Annotated[int, RenamedFrom("a")]


class SameFormer(TypedDict):
    a: Cost
    b: Cost


class TakenByStruct(msgspec.Struct):
    a: Cost
    b: int = msgspec.field(name="price")


class Nested(pydantic.BaseModel):
    costs: list[Cost]


@pytest.mark.parametrize(
    "kind, problem",
    [
        (Swapped, "'b' already names b"),
        (SameFormer, "'price' already names a"),
        (TakenByStruct, "'price' already names b"),
        (Nested, "Nested.costs has RenamedFrom inside its type"),
    ],
)
def test_an_ambiguous_or_misplaced_rename_of_a_field_is_rejected(kind: type, problem: str) -> None:
    with pytest.raises(UnsupportedType, match=problem):
        type_tree(list[kind])


def test_wrong_renames_of_attributes_parameters_and_errors_are_rejected() -> None:
    with pytest.raises(MachineRefused, match="the attribute cost has RenamedFrom"):
        shop(cost=(Cost, int), price=(int, int))
    with pytest.raises(MachineRefused, match="the parameter cost has RenamedFrom inside"):

        class _Parameter(Machine):
            @command
            def pay(self, cost: Cost | None) -> None: ...

    class Wrong(MachineError):
        cost: Cost
        price: int

    with pytest.raises(MachineRefused, match="the error Wrong has a wrong rename"):

        class _Error(Machine):
            @command(errors=[Wrong])
            def pay(self) -> None: ...

    with pytest.raises(TypeError, match="To change a type, add ConvertedFrom"):
        RenamedFrom("price", float)


def test_only_a_renamed_key_leaves_msgspec() -> None:
    assert is_native(Line)
    assert Till.pay.call.is_native
    assert not is_native(list[RenamedLine])


def stored(machine: type[Machine], level: int = LEVEL, **values):
    applier = deployed(machine, Log(), level)
    for name, value in values.items():
        setattr(applier.machine, name, value)
    return applier


def test_an_undeclared_rename_is_rejected_with_its_annotation() -> None:
    old = stored(shop(lines=(list[Line], list), price=(int, int)), lines=[Line(5)], price=7)
    with pytest.raises(StateLost, match=r'`cost: Annotated\[\.\.\., RenamedFrom\("price"\)\]`'):
        take_over(old, shop(lines=(list[UndeclaredLine], list), price=(int, int)))
    with pytest.raises(StateLost, match=r'`rows: Annotated\[\.\.\., RenamedFrom\("lines"\)\]`'):
        take_over(old, shop(rows=(list[Line], list), price=(int, int)))


@pytest.mark.parametrize("is_added", [False, True])
def test_the_annotation_cannot_be_removed_or_added_late(is_added: bool) -> None:
    classes = [shop(cost=(Cost, int)), shop(cost=(int, int))]
    before, after = reversed(classes) if is_added else classes
    with pytest.raises(StateLost, match="would be lost: it holds 7"):
        take_over(stored(before, cost=7), after)


def test_a_second_rename_lists_both_former_names() -> None:
    taken = take_over(
        stored(shop(line=(RenamedLine, RenamedLine)), line=RenamedLine(5)),
        shop(line=(TwiceRenamedLine, TwiceRenamedLine)),
    )
    assert (taken.state.machine.line, taken.dropped) == (TwiceRenamedLine(5), [])
    assert form_of(TwiceRenamedLine).write(TwiceRenamedLine(5)) == {"cents": 5, "cost": 5, "price": 5}


@pytest.mark.parametrize("level", [RELEASE_0_6, LEVEL])
@pytest.mark.parametrize("before", [dict, Table])
@pytest.mark.parametrize("after", [dict, Table])
def test_a_renamed_attribute_may_move_between_a_dict_and_a_table(before, after, level: int) -> None:
    old = deployed(shop(lines=(before[str, Line], before)), Log(), level)
    old.machine.lines["tea"] = Line(5)
    new = shop(rows=(Annotated[after[str, RenamedLine], ByKey, RenamedFrom("lines")], after))
    assert attributes_marked(new, ByKey) == ["rows"]
    taken, restored = take_over(old, new), new()
    restored.restore(snapshot(old.machine), 1)
    assert dict(taken.state.machine.rows) == dict(restored.rows) == {"tea": RenamedLine(5)}
    assert taken.dropped == []


def test_the_rows_of_a_table_need_no_conversion() -> None:
    kinds = make_dataclass("Line", [("price", int)]), make_dataclass("Line", [("cost", Cost)])
    before, after = (shop(rows=(Table[str, kind], Table))._state for kind in kinds)
    assert before.tables["rows"].signature == after.tables["rows"].signature


@pytest.mark.parametrize("level", [RELEASE_0_6, LEVEL])
def test_a_subclass_of_a_ready_made_class_keeps_its_renamed_attribute(level: int) -> None:
    class Old(KeyValue):
        name = "Store"
        line: Line | None = None

    class New(KeyValue):
        name = "Store"
        last: Annotated[RenamedLine | None, RenamedFrom("line")] = None

    taken = take_over(stored(Old, level, line=Line(5)), New)
    assert (taken.state.machine.last, taken.dropped) == (RenamedLine(5), [])


@pytest.mark.parametrize("container", [dict, Table])
@pytest.mark.parametrize("drops_annotation", [False, True])
def test_a_migration_copies_a_renamed_attribute(container: type, drops_annotation: bool) -> None:
    plain, renamed = container[str, int], Annotated[container[str, int], RenamedFrom("prices")]
    old = shop(costs=(renamed, container)) if drops_annotation else shop(prices=(plain, container))

    class Shop(Machine, predecessor=old):
        version = 2
        costs: plain if drops_annotation else renamed

        def __init__(self) -> None:
            self.costs = container()

    replica = Replica(Shop)
    getattr(replica.state, "costs" if drops_annotation else "prices")["tea"] = 5
    replica.applier.apply(replica.log.rise(version=2))
    assert dict(replica.state.costs) == {"tea": 5}


def test_a_replay_with_the_renamed_class_has_the_same_digests() -> None:
    def machine(line: type, field: str, attribute: str, annotation) -> type[Machine]:
        class Shop(shop(**{attribute: (annotation, list)})):
            @command
            def add(self) -> None:
                getattr(self, attribute).append(line(1))

            @command
            def change(self) -> None:
                setattr(getattr(self, attribute)[0], field, 2)

        return Shop

    after = make_dataclass("Line", [("cost", Cost)])
    renamed = machine(after, "cost", "rows", Annotated[list[after], RenamedFrom("lines")])
    digests = []
    for cls in machine(Line, "price", "lines", list[Line]), renamed:
        replica = Replica(cls)
        replica.call(cls.add)
        replica.call(cls.change)
        digests.append(replica.applier.digest)
    assert digests[0] == digests[1]


@pytest.mark.accept
@pytest.mark.parametrize("seed", range(4))
def test_the_checks_pass_a_declared_rename(tmp_path, seed: int) -> None:
    old, new = release_pair(tmp_path, seed, ("declared",))
    check_machine(new.machine)
    check_upgrade(old.machine, new.machine)


class Item(TypedDict):
    unit_cost: Annotated[int, RenamedFrom("unit_price")]


class Order(pydantic.BaseModel, alias_generator=to_camel):
    kind: Literal["order"] = "order"
    all_items: Annotated[list[Item], RenamedFrom("all_lines")] = []
    _seen: Annotated[int, RenamedFrom("_viewed")] = 0


class Refund(pydantic.BaseModel, alias_generator=to_camel):
    kind: Literal["refund"]
    all_lines: int = 0


def test_the_json_of_a_model_has_the_generated_aliases_of_former_names() -> None:
    form, order = form_of(Order | Refund), Order(allItems=[{"unitCost": 5}])
    assert form.read({"allLines": [{"unitPrice": 5}]}) == order
    assert form.read({"kind": "refund", "allLines": 2}) == Refund(kind="refund", allLines=2)
    items = [{"unitCost": 5, "unitPrice": 5}]
    assert form.write(order) == {"kind": "order", "allItems": items, "allLines": items}
    with pytest.raises(BadJson, match=r"allItems\[0\]\.unitPrice: differs from unitCost"):
        form.read({"allItems": [{"unitCost": 5, "unitPrice": 6}]})


def test_a_model_keeps_its_unset_fields_and_private_attributes() -> None:
    order = Order()
    order._seen = 3
    data = own_encoder(Order, STATE)(order)
    assert msgspec.msgpack.decode(data) == {
        "kind": "order",
        "all_lines": [],
        "$defaulted": ["kind", "all_lines"],
        "_viewed": 3,
    }
    assert decoder(Order, STATE)(data) == order


def test_json_rejects_two_values_for_one_field_and_documents_the_new_name() -> None:
    with pytest.raises(BadJson, match="price: differs from cost"):
        form_of(RenamedLine).read({"cost": 1, "price": 2})
    assert list(form_of(RenamedLine).inline_schema(Components(), is_input=True)["properties"]) == ["cost"]


def test_errors_and_the_command_line_know_both_names() -> None:
    assert error_fields(Short(5)) == error_fields(ShortWithInit(5)) == {"cost": 5, "price": 5}
    assert read_words(Till.pay, [b"price=5"]) == read_words(Till.pay, [b"cost=5"]) == (5,)


def test_former_names_can_leave_json() -> None:
    @dataclass
    class Quiet:
        cost: Annotated[int, RenamedFrom("price", in_json=False)] = 0

    assert form_of(Quiet).write(Quiet(5)) == {"cost": 5}
    with pytest.raises(BadJson, match="price: unknown field"):
        form_of(Quiet).read({"price": 5})
