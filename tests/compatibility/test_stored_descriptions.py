"""The descriptions of a class's types that nodes store or exchange keep the bytes of release 0.6.0."""

import enum
from dataclasses import dataclass
from typing import Annotated, Any, NamedTuple, TypedDict

import msgspec
import pydantic
from xxhash import xxh32_hexdigest

from raftlog import Machine, command
from raftlog.deploy.comparing.schema import schema_of
from raftlog.machine.code.stored_names import stored_names
from raftlog.machine.releases.command_catalog import encode_catalog


class Way(enum.Enum):
    CASH = 1
    CARD = 2


@dataclass(frozen=True)
class Item:
    name: str
    way: Way = Way.CASH


class Tagged(msgspec.Struct, tag=True, rename="upper"):
    item: Item


class Row(msgspec.Struct, array_like=True):
    item: Item


class Pair(NamedTuple):
    item: Item
    amount: int = 1


class Options(TypedDict):
    item: Item


class Order(pydantic.BaseModel, extra="allow", use_enum_values=True):
    items: list[Item]
    way: Way | str = "cash"
    _seen: int = 0


TYPES: dict[str, Any] = {
    "objects": tuple[Tagged, Row, Pair, Options],
    "containers": dict[str, list[Item | None]],
    "model": Order,
    "native union": Item | list[Item],
    "mixed union": Order | list[Order],
    "wrapped union": Item | Order | dict[str, Item] | set[int],
    "wrapped objects": Item | Options,
    "nested union": Annotated[Order | Options, pydantic.AfterValidator(lambda value: value)] | Item,
}


def digests_of(kind: Any) -> str:
    class Till(Machine):
        last: kind | None = None

        @command(aliases=["store"])
        def put(self, value: kind, note: str = "") -> None: ...

    schema = schema_of(Till)
    descriptions = (
        encode_catalog(Till),
        stored_names(Till),
        schema.calls["put"].parameters,
        Till.put.call.layout,
    )
    return " ".join(xxh32_hexdigest(msgspec.msgpack.encode(each)) for each in descriptions)


def test_the_catalog_the_stored_names_the_schema_and_the_layout_keep_their_bytes() -> None:
    assert {name: digests_of(kind) for name, kind in TYPES.items()} == {
        "objects": "f987cb3a 9777ca9d f85baf01 463165b5",
        "containers": "335fb908 1c6e3716 c0166c84 41f7fb90",
        "model": "82b0f943 b2ba46c3 a8c3b11c a7cb987f",
        "native union": "485668ab fdc20fc3 a129ce63 440183a8",
        "mixed union": "b37fb200 d99f9faa 27acc1af 586460bc",
        "wrapped union": "9f935c8e dd30422b 11c9851d 0a9b2d6d",
        "wrapped objects": "db2ac777 af61dcb5 ce4dc83a 28dc5da0",
        "nested union": "577b1bc5 d60ffc13 d1b546ef c79ec06f",
    }
