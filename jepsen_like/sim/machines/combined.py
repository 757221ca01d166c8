"""The classes of combined plans. One state machine has timers, a handler and a history, and is split and migrated."""

import asyncio
import random
import time
from typing import ClassVar, Literal, TypeAlias
from uuid import uuid4

from jepsen_like.sim.machines.journals import ROLLED_BACK, Journals
from jepsen_like.sim.machines.kv_v1 import raise_local_error
from jepsen_like.sim.machines.library import with_surcharge
from jepsen_like.sim.machines.topics import Records
from raftlog import Context, Delivery, Event, MachineError, command, handler, query
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, SANDBOXES_COMMANDS
from raftlog.machine.routing.division import Owns
from raftlog.machine.tracking.state import level_of
from statemachines.kv import KeyValue

HANDLED = "handled-"
"""The prefix of the journals whose values go to the handler."""
DraftEnding: TypeAlias = Literal["returns", "rejects", "crashes", "mistypes", "shares"]
"""How a command ends after it has stored a draft. The last two leave a value that the commit must reject."""


class DraftRejected(MachineError):
    level: int


class ReceiptDue(Event):
    key: str
    value: str


class BilledJournals(Journals, emits=[ReceiptDue]):
    """Journals with fees, and a receipt for each event that the handler has got."""

    name = "Journals"
    fee: ClassVar[int] = 1
    """What each value of a journal costs. Deployments change this."""
    receipts: dict[str, list[tuple[str, str]]]
    fees: dict[str, list[int]]
    drafts: dict[str, list[str]]
    tokens: dict[str, list[str]]

    def __init__(self) -> None:
        Journals.__init__(self)
        self.receipts = {}
        self.fees = {}
        self.drafts = {}
        self.tokens = {}

    @command(shard_by="key")
    def charge(self, key: str) -> tuple[int, int]:
        """Add a fee to a key, and return its position and amount."""
        fees = self.fees.setdefault(key, [])
        fees.append(with_surcharge(self.fee))
        return len(fees) - 1, fees[-1]

    @query(shard_by="key")
    def read_fees(self, key: str) -> list[int]:
        return self.fees.get(key, [])

    @query(merge=lambda call, results: sorted(row for rows in results for row in rows))
    def read_between(self, start: str, stop: str) -> list[tuple[str, list[str]]]:
        return self._rows_between(start, stop)

    @command(shard_by="key")
    def add_receipt(self, key: str, value: str, delivery: str) -> None:
        self.receipts.setdefault(key, []).append((value, delivery))

    @query(shard_by="key")
    def count_unhandled(self, key: str) -> int:
        return len(self.journals.get(key, ())) - len(self.receipts.get(key, ()))

    @command(shard_by="key", errors=[DraftRejected])
    def add_draft(self, context: Context, key: str, value: str, ending: DraftEnding) -> int:
        """Store a draft, and then end as asked. Return the feature level."""
        self.drafts.setdefault(key, []).append(value)
        # An earlier level would keep these changes, which the other oracles forbid.
        if ending != "returns" and context.level >= COMMANDS_ARE_ATOMIC:
            self._append(context, key, ROLLED_BACK)
            context.call_after(0, self.append_due, key, ROLLED_BACK, 0)
            self._disorder(key)
            if ending == "mistypes":
                self.drafts[key].append(7)  # type: ignore[arg-type]
            elif ending == "shares":
                self.marks = self.drafts[key]
        if ending == "rejects":
            raise DraftRejected(context.level)
        if ending == "crashes":
            raise ZeroDivisionError("the draft ends with an undeclared error")
        return context.level

    @query(shard_by="key")
    def read_drafts(self, key: str) -> tuple[list[str], int]:
        """Return a key's drafts and the feature level. Also change the state, if that level undoes the changes."""
        drafts = list(self.drafts.get(key, ()))
        if level_of(self) >= COMMANDS_ARE_ATOMIC:
            self._disorder(key)
        return drafts, level_of(self)

    @command(shard_by="key")
    def issue_token(self, context: Context, key: str) -> str | None:
        """Store and return a value made of randomness and the time. Return None below the level of the sandbox."""
        if context.level < SANDBOXES_COMMANDS:
            return None
        token = f"{uuid4().hex} {random.random()} {time.time_ns()}"  # noqa: TID251
        self.tokens.setdefault(key, []).append(token)
        return token

    @query(shard_by="key")
    def read_tokens(self, key: str) -> list[str]:
        return self.tokens.get(key, [])

    def keep_keys(self, owns: Owns) -> None:
        Journals.keep_keys(self, owns)
        self.tokens = {key: tokens for key, tokens in self.tokens.items() if owns(key)}
        self.drafts = {key: drafts for key, drafts in self.drafts.items() if owns(key)}
        self.receipts = {key: receipts for key, receipts in self.receipts.items() if owns(key)}
        self.fees = {key: fees for key, fees in self.fees.items() if owns(key)}

    def _disorder(self, key: str) -> None:
        """Change a list, the order of a dict and an attribute, and release the key."""
        drafts = self.drafts[key] = self.drafts.pop(key, [])
        drafts.sort(reverse=True)
        drafts[:1] = [ROLLED_BACK]
        self.holders.pop(key, None)
        self.drafts = dict(self.drafts)

    def _rows_between(self, start: str, stop: str) -> list[tuple[str, list[str]]]:
        return sorted(row for row in self.journals.items() if start <= row[0] < stop)

    def _append(self, context: Context, key: str, value: str) -> int:
        raise_local_error()
        self.fees.setdefault(key, []).append(with_surcharge(self.fee))
        if key.startswith(HANDLED):
            context.emit(ReceiptDue(key, value), key=key)
        return super()._append(context, key, value)


@handler(BilledJournals)
async def send_receipt(due: ReceiptDue, delivery: Delivery) -> None:
    await delivery.call(BilledJournals.add_receipt, due.key, due.value, delivery.key)
    await asyncio.sleep(0.05)  # a fault in this pause repeats the event


class CombinedJournals(BilledJournals, KeyValue):
    """Journals, and a key-value store for its history."""

    name = "Journals"
    version = KeyValue.version

    def __init__(self) -> None:
        KeyValue.__init__(self)
        BilledJournals.__init__(self)

    def session_ended(self, session: int, context: Context) -> None:
        KeyValue.session_ended(self, session, context)
        BilledJournals.session_ended(self, session, context)

    def keep_keys(self, owns: Owns) -> None:
        KeyValue.keep_keys(self, owns)
        BilledJournals.keep_keys(self, owns)


class MigratedJournals(CombinedJournals, predecessor=CombinedJournals):
    """The next version, which takes over the whole state."""

    name = "Journals"
    version = CombinedJournals.version + 1

    def migrate(self, old: CombinedJournals) -> None:
        self.restore(old.write(old.capture()), old.version)


class NewerRecords(Records):
    """The next version of the topics, which needs no migration."""

    name = "Topics"
    version = Records.version + 1
