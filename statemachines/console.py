"""The pages of the key-value store, the queue and the locks in the console."""

from raftlog import ConsolePage
from statemachines.kv import KeyValue
from statemachines.lock import Locks
from statemachines.queue import Queue

_ROWS = 50
_LONGEST_EDITED = 20_000


async def keys(page: ConsolePage) -> None:
    """A page of keys, or one of them."""
    if (key := page.get("key")) is not None:
        await _key(page, key)
        return
    prefix = page.field("prefix", "Keys that begin with")
    found = await page.call(KeyValue.scan, prefix, after=page.get("after"), limit=_ROWS)
    page.table(
        f"Keys: {await page.call(KeyValue.count, prefix):,}",
        ["Key", "Value", "Version"],
        ([page.link(each.key, key=each.key), each.value, each.version] for each in found.items),
    )
    page.line(
        page.link("First keys", prefix=prefix) if page.get("after") is not None else None,
        page.link("Next keys", prefix=prefix, after=found.after) if found.after is not None else None,
        page.action(
            "Put a key",
            "Write this key, whether it exists or not?",
            KeyValue.put,
            {},
            {"key": prefix, "value": ""},
        ),
    )


async def _key(page: ConsolePage, key: str) -> None:
    page.line(page.link("All keys"))
    if (found := await page.call(KeyValue.get, key)) is None:
        page.line(f"There is no key {key}")
        return
    page.text(key, found.value)
    expires = await page.call(KeyValue.expires_at, key)
    page.line(
        f"Version {found.version}, {len(found.value):,} bytes", expires and "Expires at", page.time(expires)
    )
    as_seen, text = {"key": key, "version": found.version}, found.value.decode(errors="replace")
    is_editable = text.encode() == found.value and "\r" not in text and len(text) <= _LONGEST_EDITED
    change = (
        f"Write this value to {key}, unless it has changed since?{' It will not expire.' if expires else ''}"
    )
    page.line(
        page.action("Edit", change, KeyValue.set_if_version, as_seen, {"value": text})
        if is_editable
        else None,
        page.action(
            "Delete",
            f"Delete {key}, unless it has changed since?",
            KeyValue.set_if_version,
            {**as_seen, "value": None},
        ),
    )


async def items(page: ConsolePage) -> None:
    """How many items a queue has, its claims, and the items that are taken next."""
    size, claimed, delayed = [await page.call(each) for each in (Queue.size, Queue.claimed, Queue.delayed)]
    page.table(
        "Items", ["Ready", "Claimed", "Delayed"], [[max(size - claimed - delayed, 0), claimed, delayed]]
    )
    claims = await page.call(Queue.oldest_claims, _ROWS)
    question = "End the claim of item {}? Another client may then take it while its holder still works on it."
    page.table(
        "Oldest claims",
        ["Claim", "Item", "Value", ""],
        (
            [
                claim,
                item.number,
                item.value,
                page.action("Put back", question.format(item.number), Queue.put_back, {"claim": claim}),
            ]
            for claim, item in claims
        ),
    )
    first = await page.call(Queue.first_items, _ROWS)
    page.table("Next items", ["Item", "Value"], ([each.number, each.value] for each in first))
    page.line(page.action("Add an item", "Add this item at the end?", Queue.enqueue, {}, {"value": ""}))


async def holders(page: ConsolePage) -> None:
    """Who holds which lock, and who waits."""
    prefix = page.field("prefix", "Locks whose names begin with")
    locks = await page.call(Locks.held_locks, prefix, after=page.get("after"), limit=_ROWS)
    question = (
        "Take {} from {}? It learns of that only when it renews its lease, and works on until then, beside the next "
        "holder: only the token protects what is behind the lock."
    )
    page.table(
        "Locks",
        ["Lock", "Holder", "Token", "Lease ends", "Waiting", ""],
        (
            [
                name,
                lease.holder,
                lease.token,
                page.time(lease.ends),
                waiting,
                page.action(
                    "Release",
                    question.format(name, lease.holder),
                    Locks.release,
                    {"name": name, "token": lease.token},
                ),
            ]
            for name, lease, waiting in locks
        ),
        empty="No lock is held.",
    )
    page.line(page.link("Next locks", prefix=prefix, after=locks[-1][0]) if len(locks) == _ROWS else None)
