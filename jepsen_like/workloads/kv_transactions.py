"""A workload for `simulate`: transactions, counters, bulk deletions and leases of `KeyValue`, and live copies of it.

Example:
    simulate(SmallSlices, act, model=Contents, record=RECORDED, afterwards=audit, seeds=100)
"""

from collections.abc import Mapping
from contextlib import suppress
from random import Random
from typing import Any

from jepsen_like.check import SequentialModel
from jepsen_like.user.client import SimulatedClient
from raftlog import Compacted, SessionLost
from statemachines.kv import DeletePrefix, Get, IfValue, Increment, KeyValue, Put
from statemachines.kv.live_copy import LiveCopy

GROUP_SIZE = 5
"""The number of keys in a group. A group's keys are written together with one value, and end together."""
RECORDED = (KeyValue.increment,)
"""The calls for the history, in addition to the workload's own operations."""


class SmallSlices(KeyValue):
    """A store that deletes every group in the background."""

    _reclaimed_per_command = 2


class Contents(SequentialModel):
    """The model of the counter `n/count`, which clients increment, compare, read and delete by prefix."""

    initial = 0

    def apply(self, state: Any, f: str, argument: Any) -> tuple[Any, Any]:
        match f:
            case "increment":
                return state + 1, state + 1
            case "clear":
                return 0, None
            case _:  # add 10 if the counter is `argument`, and return the counter
                count = state + 10 if state == argument else state
                return count, count


async def act(client: SimulatedClient, random: Random) -> None:
    """Perform one random action, and check what it reads."""
    group = f"g/{random.randrange(3)}/"
    match random.randrange(10):
        case 0:
            await client.call(KeyValue.increment, "n/count")
        case 1:
            with client.operation("compare", expected := random.randint(1, 3)) as operation:
                condition = IfValue("n/count", "==", b"%d" % expected)
                then = Increment("n/count", 10), Get("n/count")
                result: Any = await client.call(KeyValue.txn, [condition], then, [Get("n/count")])
                operation.answer(int(result.results[-1].value or 0))
        case 2:
            with client.operation("clear") as operation:
                padding = [Put(f"n/{number}", b"") for number in range(GROUP_SIZE)]
                await client.call(KeyValue.txn, then=[*padding, DeletePrefix("n/")])
                operation.answer(None)
        case 3:
            transfer = Increment("g/a", 1), Increment("g/b", -1)
            moved: Any = await client.call(KeyValue.txn, then=transfer)
            client.shared.setdefault("transfers", []).append((client.time, moved.results[0].value))
        case 4 | 5:
            await _write_group(client, random, group)
        case 6:
            await client.call(KeyValue.delete_prefix, group)
        case 7 | 8:
            _check({item.key: item.value for item in (await client.call(KeyValue.scan, "g/")).items})
        case _:
            await _follow(client, random.choice(("g/", "g/", group + "0")))


async def audit(client: SimulatedClient) -> None:
    """Check that a live copy reaches the store's contents."""
    await client.call(KeyValue.put, "g/audit", client.name.encode())
    async with LiveCopy(await client.raw(), "g/a") as copy:
        await copy.wait_for(await client.call(KeyValue.store_version), timeout=60)
        page = await client.call(KeyValue.scan, "g/a")
        assert copy.get("g/a") == next((item.value for item in page.items if item.key == "g/a"), None)


async def _write_group(client: SimulatedClient, random: Random, group: str) -> None:
    lease = await client.call(KeyValue.grant_lease, "300ms") if random.random() < 0.5 else None
    session, value = lease is None and random.random() < 0.3, f"{client.name} {client.time}".encode()
    with suppress(SessionLost):
        puts = [Put(f"{group}{number}", value, lease=lease, session=session) for number in range(GROUP_SIZE)]
        await client.call(KeyValue.put_many, puts)
    if lease is not None and random.random() < 0.5:
        await client.call(KeyValue.revoke_lease, lease)


async def _follow(client: SimulatedClient, prefix: str) -> None:
    """Read a live copy for two seconds, and check its contents and its bound of staleness."""
    with suppress(Compacted):
        async with LiveCopy(await client.raw(), prefix, clock=lambda: client.time) as copy:
            for _ in range(40):
                assert all(key.startswith(prefix) for key in copy)
                if prefix == "g/":
                    _check(copy.snapshot())
                    fresh_at = client.time - copy.staleness
                    due = [count for time, count in client.shared.get("transfers", ()) if time < fresh_at]
                    assert int(copy.get("g/a", b"0")) >= max(due, default=0), (
                        "the copy is staler than it says"
                    )
                await client.sleep(0.05)


def _check(contents: Mapping[str, bytes]) -> None:
    assert int(contents.get("g/a", b"0")) + int(contents.get("g/b", b"0")) == 0, (
        f"half a transfer: {contents}"
    )
    for group in range(3):
        values = {contents.get(f"g/{group}/{number}") for number in range(GROUP_SIZE)}
        assert len(values) == 1, f"half of group {group}: {contents}"
