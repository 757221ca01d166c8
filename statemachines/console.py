"""The web console pages for the queue and the locks.

Each state machine names its page function in its `console_view` attribute.
"""

from raftlog import ConsolePage
from statemachines.lock import Locks
from statemachines.queue import Queue

_ROWS = 50


async def items(page: ConsolePage) -> None:
    """Render the console page of `Queue`: item counts, the oldest claims and the next items."""
    page.forms(
        Queue,
        [
            Queue.enqueue,
            Queue.enqueue_later,
            Queue.claim,
            Queue.extend,
            Queue.size,
            Queue.claimed,
            Queue.delayed,
            Queue.first_items,
            Queue.oldest_claims,
        ],
        destructive=[Queue.dequeue, Queue.done, Queue.put_back, Queue.put_back_later],
    )
    size, claimed, delayed = [await page.call(query) for query in (Queue.size, Queue.claimed, Queue.delayed)]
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
                page.action(
                    "Put back",
                    question.format(item.number),
                    Queue.put_back,
                    {"claim": claim},
                    destructive=True,
                ),
            ]
            for claim, item in claims
        ),
    )
    first = await page.call(Queue.first_items, _ROWS)
    page.table("Next items", ["Item", "Value"], ([item.number, item.value] for item in first))
    page.line(page.action("Add an item", "Add this item at the end?", Queue.enqueue, {}, {"value": ""}))


async def holders(page: ConsolePage) -> None:
    """Render the console page of `Locks`: each held lock with its holder and number of waiters."""
    page.forms(
        Locks,
        [Locks.acquire, Locks.renew, Locks.look, Locks.holding, Locks.held_locks, Locks.resource],
        destructive=[Locks.release, Locks.leave, Locks.use],
    )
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
                    destructive=True,
                ),
            ]
            for name, lease, waiting in locks
        ),
        empty=f"No held lock begins with {prefix!r}." if prefix else "No lock is held.",
    )
    page.line(page.link("Next locks", prefix=prefix, after=locks[-1][0]) if len(locks) == _ROWS else None)
