"""Each call counts for its method, and no client can add a label."""

from collections import Counter
from random import Random

import msgspec
import pytest

from raftlog import Machine, StateMachine, command, encode_call
from raftlog.core.entry import Command
from raftlog.machine.result import Kind, Result
from raftlog.node.reporting.method_counts import OTHER, MethodCounter
from tests.raftlog.server.http.support import sample_values
from tests.support.cluster import additions, cluster_test, node_of, read, submit, wait_for_leader


class Shop(Machine):
    @command
    def add(self, item: str = "") -> None: ...

    @command
    def add_all(self) -> None: ...

    @command
    def pay(self) -> None: ...

    @command
    def a_name_that_is_longer_than_a_short_string(self) -> None: ...


VALID = {
    encode_call(Shop.add, "tea"): "add",
    encode_call(Shop.add, "milk"): "add",
    encode_call(Shop.add_all): "add_all",
    encode_call(Shop.pay): "pay",
    encode_call(Shop.a_name_that_is_longer_than_a_short_string): "a_name_that_is_longer_than_a_short_string",
}
MALFORMED = (b"", b"\x91", b"\x91\xa3pa", b"\xc1\x00", b"\x91\xa1\xff", b"\x91" * 5000)


@pytest.mark.parametrize("seed", range(3))
def test_the_counts_are_those_of_one_call_after_another(seed):
    random, methods, calls, errors = Random(seed), {}, Counter(), Counter()
    counter = MethodCounter(Shop, methods)
    for number in range(300):
        unknown = [*MALFORMED, msgspec.msgpack.encode([f"invented{number}"])]
        choices = random.sample([*VALID, *VALID, *unknown], random.randint(1, 3))
        bodies = random.choices(choices, k=random.randint(0, 6))
        kinds = [
            random.choice([Kind.OK] * 9 + [Kind.ERROR]) if b in VALID else Kind.BAD_COMMAND for b in bodies
        ]
        counter.add(bodies, list(map(Result, kinds)), 0.5, all_ok=not any(kinds))
        calls.update(VALID.get(body, OTHER) for body in bodies)
        errors.update(
            (VALID.get(body, OTHER), kind) for body, kind in zip(bodies, kinds, strict=True) if kind
        )
    assert {name: sum(each.durations.counts) for name, each in methods.items()} == calls
    assert {name: each.durations.sum * 2 for name, each in methods.items()} == calls
    assert {
        (name, kind): n for name, each in methods.items() for kind, n in each.errors.items() if n
    } == errors


def test_a_byte_level_state_machine_has_one_label():
    methods = {}
    MethodCounter(StateMachine, methods).add([*VALID, *MALFORMED], (), 0.1, all_ok=True)
    assert list(methods) == [OTHER]


@cluster_test()
async def test_a_node_counts_the_calls_of_its_own_clients(world):
    host = await wait_for_leader(world)
    follower = node_of(next(each for each in world.hosts if each is not host))
    await submit(follower, [*additions(5), Command(0, 0, 0, 1, 1, b"\x91\xa2no")]).wait()
    await read(follower)
    now = sample_values(follower)
    counts = {key[1:]: n for key, n in now.items() if key[0] == "method_duration_seconds_count"}
    assert counts == {("tally", "add"): 5, ("tally", "read"): 1, ("tally", OTHER): 1}
    assert 0 < now["method_duration_seconds_sum", "tally", "add"] < 5
    errors = {key[1:]: n for key, n in now.items() if key[0] == "method_errors_total" and n}
    assert errors == {("tally", OTHER, "bad_command"): 1}
    assert not any(key[0].startswith("method_") for key in sample_values(node_of(host)))
