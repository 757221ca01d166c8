"""In a command, random values are equal on all replicas, differ between commands, and depend on the secret."""
# ruff: noqa: PLW0108, S307, TID251

import dataclasses
import os
import random
import secrets
import uuid
from random import choice

import pydantic
import pytest

from raftlog import Context
from raftlog.core.deployment import Switch, encode_record
from raftlog.machine.sandbox.calls import OutsideEffect
from tests.raftlog.machine.sandbox.support import NOW, Host, on_plain_instance


class Model(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)


@dataclasses.dataclass
class Record:
    weight: float = dataclasses.field(default_factory=random.random)


DRAWS = {
    "random": lambda: random.random(),
    "imported": lambda: choice(range(10**12)),
    "gauss": lambda: random.gauss(),
    "sample": lambda: tuple(random.sample(range(1000), 5)),
    "randbytes": lambda: random.randbytes(9),
    "generator": lambda: random.Random().random(),
    "seeded by the system": lambda: random.seed() or random.random(),
    "system": lambda: random.SystemRandom().random(),
    "urandom": lambda: os.urandom(9),
    "token": lambda: secrets.token_urlsafe(),
    "model": lambda: Model().id,
    "dataclass": lambda: Record().weight,
    **{name: getattr(uuid, name) for name in ("uuid1", "uuid4", "uuid6", "uuid7") if hasattr(uuid, name)},
}


@pytest.mark.parametrize("name", DRAWS)
def test_replicas_draw_equal_values_that_never_repeat(name):
    def drawn(host):
        values = []
        for _ in range(2):
            draw()  # as a query or another thread may
            values += host.entry(lambda: [draw(), draw(), draw()], lambda: [draw()])
        return [value for each in values for value in each]

    draw = DRAWS[name]
    first = drawn(Host())
    assert drawn(Host()) == first
    assert len({*first, *drawn(Host(secret=b"other")), *drawn(Host(group=1))}) == 24


def test_stored_values_keep_their_derivation():
    assert Host().command(lambda: (os.urandom(4).hex(), random.getrandbits(32))) == ("5c0787de", 3258173584)


def test_a_seed_lasts_for_its_command_and_leaves_the_process_alone():
    def seeded():
        random.seed(7)
        state = random.getstate()
        first = random.random()
        random.setstate(state)
        return first, random.random()

    state, expected = random.getstate(), random.Random(7).random()
    pair, later = Host().entry(seeded, random.random)
    assert pair == (expected, expected)
    assert later == Host().entry(int, random.random)[1]
    assert random.getstate() == state


def test_a_seed_discards_the_value_that_gauss_has_kept():
    expected = random.Random(7).gauss()
    assert Host().command(lambda: [random.seed(7) or random.gauss() for _ in range(2)]) == [expected] * 2


def test_a_library_with_a_cold_cache_does_not_shift_the_values_of_other_code():
    library = {"__name__": "library", "__file__": "/site-packages/library.py", "os": os, "random": random}
    warm_up = eval("lambda: (os.urandom(1), random.random())", library)

    def draw():
        return uuid.uuid4(), random.random()

    assert Host().command(lambda: warm_up() and draw()) == Host().command(draw)


def test_an_id_by_time_has_the_time_of_the_entry():
    assert (Host().command(lambda: uuid.uuid1()).time - 0x01B21DD213814000) // 10 == NOW


def test_queries_draw_real_values():
    assert Host().query(uuid.uuid4) != Host().query(uuid.uuid4)


def test_a_real_log_without_a_secret_gives_no_values_that_could_be_guessed():
    host = Host(secret=b"")
    host.applier.apply(host.log.no_op(encode_record(Switch(None, (), host.applier.gate.code))))
    assert isinstance(host.command(lambda: secrets.token_hex()), OutsideEffect)


def test_ids_by_time_sort_in_the_order_of_their_commands():
    host = Host()
    entries = [host.entry(*[lambda: [uuid.uuid7(), uuid.uuid7()]] * 20) for _ in range(5)]
    ids = [each for entry in entries for command in entry for each in command]
    assert ids == sorted(set(ids))
    assert {each.time for each in ids} == {NOW // 1000}


def test_the_time_of_a_unit_test_reaches_ids_and_stays_in_its_command():
    for time in (NOW, 3 * NOW, NOW):
        assert on_plain_instance(uuid.uuid7, Context(log_time=time)).time == time // 1000
        assert NOW < uuid.uuid7().time * 1000 < 3 * NOW
