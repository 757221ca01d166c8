"""An upgrade is rejected if it sends a call away from its data, and passes if every key stays in its shard."""

from dataclasses import dataclass
from enum import Enum
from typing import Any
from uuid import UUID

import pytest

from raftlog import CheckFailed, Machine, check_upgrade, command, encode_call, query, shard_of_key
from raftlog.core.versions import LEVEL, Versions
from raftlog.deploy.comparing.moved_keys import KeySamples, find_moved_key
from raftlog.deploy.comparing.replay import Replayer
from raftlog.machine.routing.key_routes import keys_in_state

SHARDS = 4
ID = UUID("0e3a1c52-77aa-4b1f-9c1d-2f6f1f0c9ab1")
Region = Enum("Region", {"EAST": 1, "WEST": 2})
Swapped = Enum("Region", {"WEST": 1, "EAST": 2})
Lettered = Enum("Region", {"EAST": "e", "WEST": "w"})
Extended = Enum("Region", {"EAST": 1, "WEST": 2, "NORTH": 3})


@dataclass
class Order:
    user: str
    cents: int


@dataclass
class NumberedOrder:
    user: int
    cents: list[int]


def accounts(
    key: Any = str, by: Any = "account", *, read_by: Any = ..., amount: Any = int, merge: Any = None
) -> type[Machine]:
    """Return a version of a sharded class. Its methods do nothing, so only their keys can differ."""

    class Accounts(Machine):
        @command(shard_by=by)
        def pay(self, account: key, note: amount) -> None: ...

        @query(shard_by=by if read_by is ... else read_by, merge=merge)
        def balance(self, account: key) -> None: ...

    return Accounts


def plain(call: Any) -> list[str]:
    return [call.account]


def lower(call: Any) -> list[str]:
    return [call.account.lower()]


def moved_key(old: type[Machine], new: type[Machine], samples: KeySamples) -> str:
    return find_moved_key(*(Replayer(side, versions=Versions(LEVEL)) for side in (old, new)), samples)


def recorded(old: type[Machine], keys: list[Any]) -> KeySamples:
    return KeySamples(SHARDS, {encode_call(old.pay, key, 5): {0} for key in keys})


def compacted(old: type[Machine], keys: list[Any]) -> KeySamples:
    return KeySamples(SHARDS, stored=[getattr(key, "value", key) for key in keys])


MOVES = {
    "a function": (
        accounts(by=plain),
        accounts(by=lower),
        ["ada", "Bob"],
        "had the key 'Bob', and now has the key 'bob'",
    ),
    "leading zeros": (accounts(), accounts(int), ["42", "007"], "had the key '007', and now has the key 7"),
    "names to numbers": (accounts(), accounts(int), ["ada"], "a key that the new class cannot read"),
    "hex to UUID": (accounts(), accounts(UUID), [ID.hex], "now has the key UUID("),
    "swapped enum values": (accounts(Region), accounts(Swapped), [Region.EAST], "the key <Region.EAST: 2>"),
    "other enum values": (accounts(Region), accounts(Lettered), [Region.EAST], "the key <Region.EAST: 'e'>"),
    "only a query": (accounts(), accounts(read_by=lower), ["Bob"], "the call Accounts.balance('Bob')"),
    "no more shard_by": (accounts(), accounts(by=None), ["ada"], "now has no key"),
    "with another type": (accounts(by=plain), accounts(by=lower, amount=UUID), ["Bob"], "the key 'bob'"),
}
HARMLESS = {
    "an equal function": (accounts(), accounts(by=plain), ["Bob"]),
    "a function that is equal for these keys": (accounts(by=plain), accounts(by=lower), ["ada"]),
    "numbers as text": (accounts(), accounts(int), ["42", "-7"]),
    "text for numbers": (accounts(int), accounts(), [42]),
    "text to bytes": (accounts(), accounts(bytes), ["Zoë"]),
    "canonical UUIDs": (accounts(), accounts(UUID), [str(ID)]),
    "a new enum member": (accounts(Region), accounts(Extended), [Region.WEST]),
    "another parameter's type": (accounts(by=plain), accounts(by=plain, amount=UUID), ["Bob"]),
    "a query of all shards": (accounts(), accounts(read_by=None, merge=lambda call, results: None), ["Bob"]),
}


@pytest.mark.parametrize("sample", [recorded, compacted])
@pytest.mark.parametrize("name", MOVES)
def test_a_moved_key_is_found(name: str, sample: Any) -> None:
    old, new, keys, text = MOVES[name]
    assert text in moved_key(old, new, sample(old, keys))


@pytest.mark.parametrize("sample", [recorded, compacted])
@pytest.mark.parametrize("name", HARMLESS)
def test_a_change_that_moves_no_key_passes(name: str, sample: Any) -> None:
    old, new, keys = HARMLESS[name]
    assert moved_key(old, new, sample(old, keys)) == ""


@pytest.mark.parametrize("name", MOVES)
def test_without_real_keys_examples_are_compared(name: str) -> None:
    old, new, *_ = MOVES[name]
    assert "this call is an example" in moved_key(old, new, KeySamples(SHARDS))
    assert moved_key(old, old, KeySamples(SHARDS)) == ""


def test_a_key_in_an_object_is_found_although_other_fields_have_changed() -> None:
    old, new = accounts(Order, "account.user"), accounts(NumberedOrder, "account.user")
    assert moved_key(old, new, recorded(old, [Order("42", 1)])) == ""
    assert "now has the key 7" in moved_key(old, new, recorded(old, [Order("007", 1)]))


def test_a_command_that_gains_a_key_must_stay_where_it_ran() -> None:
    old, new = accounts(by=None), accounts()
    body, shard = encode_call(old.pay, "ada", 5), shard_of_key("ada", SHARDS)
    assert moved_key(old, new, KeySamples(SHARDS, {body: {shard}})) == ""
    assert "had no key" in moved_key(old, new, KeySamples(SHARDS, {body: {shard + 1}}))


def test_only_dicts_whose_keys_all_belong_to_the_shard_have_shard_keys() -> None:
    class Carts(Machine):
        carts: dict[str, dict[str, int]]

        def __init__(self) -> None:
            self.carts = {"ada": dict.fromkeys("abcdefgh", 1), "{ada}/2": {}}

    assert keys_in_state(Carts(), shard_of_key("ada", SHARDS), SHARDS) == ["ada", "{ada}/2"]


def test_check_upgrade_finds_a_moved_key_in_a_method_that_replaces_another() -> None:
    old = accounts()

    class Accounts(Machine, predecessor=old):
        version = 2

        def migrate(self, old: Any) -> None: ...

        @command(shard_by="account")
        def deposit(self, cents: int, account: UUID) -> None: ...

    check_upgrade(old, Accounts, [encode_call(old.pay, str(ID), 5)])
    with pytest.raises(CheckFailed, match="as deposit now has the key UUID"):
        check_upgrade(old, Accounts, [encode_call(old.pay, ID.hex, 5)])


@pytest.mark.medium
def test_a_revision_does_not_approve_a_moved_key() -> None:
    old = accounts(by=plain)

    class Accounts(old):
        @command(shard_by=lambda call: [call.account + "s"], revision=2)
        def pay(self, account: str, note: int) -> None: ...

    with pytest.raises(CheckFailed, match="calls would miss the data in its shard"):
        check_upgrade(old, Accounts)
