"""A workload for `simulate`: while `kv_transactions` runs, each past version must show what clients have read at it.

Example:
    simulate(SmallSlices, act, model=Contents, record=RECORDED, afterwards=audit, seeds=100)
"""

from random import Random

from jepsen_like.user.client import SimulatedClient
from jepsen_like.workloads import kv_transactions
from statemachines.kv import HistoryLimits, KeyValue, Listing, NotKept

LIMITS = HistoryLimits(versions=300, age="5s")


async def act(client: SimulatedClient, random: Random) -> None:
    """Change the store, remember its contents, or compare a past version with what was remembered."""
    if "listings" not in client.shared:
        await client.call(KeyValue.keep_history, LIMITS)
    listings: list[Listing] = client.shared.setdefault("listings", [])
    match random.randrange(6):
        case 0 | 1:
            await kv_transactions.act(client, random)
        case 2:
            await client.call(KeyValue.put_with_ttl, f"t/{random.randrange(3)}", random.randbytes(2), "200ms")
        case 3 if listings:
            await _compare(client, random.choice(listings[-20:]))
        case _:
            listings.append(await client.call(KeyValue.list_keys))


async def audit(client: SimulatedClient) -> None:
    """Compare the latest remembered versions."""
    for listing in client.shared.get("listings", [])[-10:]:
        await _compare(client, listing)


async def _compare(client: SimulatedClient, seen: Listing) -> None:
    try:
        pages = [await client.call(KeyValue.list_as_of, "", seen.version, limit=7)]
        while (after := pages[-1].after) is not None:
            pages.append(await client.call(KeyValue.list_as_of, "", seen.version, after=after, limit=7))
    except NotKept as error:
        if seen.version >= error.oldest:
            raise AssertionError(f"version {seen.version} is missing: {error}") from error
        return
    past = [(entry.key, entry.value, entry.version) for page in pages for entry in page.entries]
    assert past == [(entry.key, entry.value, entry.version) for entry in seen.entries], (
        f"{past} differs from {seen}"
    )
