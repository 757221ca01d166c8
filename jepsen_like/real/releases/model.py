"""Checks the accounts that a cluster stores against the calls that the client has made, and against earlier reads.

An account is a list of entries that only grows. Each entry has the tariff of the release that booked it, so an entry
changes if other code runs its command again. All times are those of `time.monotonic`, which processes share.
"""

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import Any, Literal

import msgspec

from jepsen_like.real.releases.plan import Release, Tariff


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of an entry that every release has."""

    position: int
    kind: Literal["place", "credit", "timer", "handler"]
    id: str
    """The id of the client's call. The timer and the handler of a `place` repeat it."""
    amount: int
    options: dict[str, int]
    tariff: Tariff


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """A line of the client's journal. A call has one line when it begins, and a second when it has ended."""

    account: str
    id: str
    kind: Literal["place", "credit"]
    amount: int
    options: dict[str, int]
    code: int
    """The code of the client's release."""
    is_patient: bool
    """Whether the call uses nothing new, and has a deadline that outlasts any release."""
    began: float
    ended: float = math.inf
    outcome: Literal["pending", "ok", "declined", "failed", "unknown"] = "pending"
    error: str = ""
    """Why the call has failed or is unknown, or why the read that followed the call has failed."""
    declined: int = 0
    """The amount that the client has read in the application's error."""
    seen: tuple[Entry, ...] = ()
    """The entries that the call has returned, or that the client has read right after it."""


@dataclass(frozen=True, kw_only=True)
class Statement:
    """An account as the cluster returns it, in JSON."""

    account: str
    requested: float
    totals: Mapping[str, int]
    rows: Sequence[Mapping[str, Any]]


@dataclass
class _Period:
    release: Release
    began: float
    ended: float = math.inf


class Model:
    """The calls, the entries that anyone has seen, and the periods in which each release could be in force."""

    def __init__(self) -> None:
        self._periods: list[_Period] = []
        self._calls: dict[str, dict[str, Call]] = {}
        self._seen: dict[str, dict[int, list[Entry]]] = {}
        self._lengths: dict[str, int] = {}
        """The number of entries in each account's last statement."""

    @property
    def calls(self) -> list[Call]:
        return [call for calls in self._calls.values() for call in calls.values()]

    def allow(self, release: Release, now: float) -> None:
        """Note that a release may be in force from now on."""
        self._periods.append(_Period(release, now))

    def allow_helper(self, old: Release, new: Release, now: float) -> None:
        """Note that the old code may run commands in the new environment, if no node had applied those before."""
        self.allow(msgspec.structs.replace(new, code=old.code, marks=old.marks, renames=old.renames), now)

    def complete(self, release: Release, now: float) -> None:
        """Note that no other release may be in force any more."""
        for period in self._periods:
            if period.release != release:
                period.ended = min(period.ended, now)

    def record(self, call: Call) -> None:
        self._calls.setdefault(call.account, {})[call.id] = call
        for entry in call.seen:
            self._note_seen(call.account, entry)

    def check(self, statement: Statement, release: Release) -> list[str]:
        """Return what is wrong with an account that was read while `release` was in force."""
        entries = msgspec.convert(statement.rows, list[Entry])
        calls = self._calls.get(statement.account, {})
        faults = [
            *self._check_calls(entries, calls, statement.requested),
            *self._check_seen(statement.account, entries),
            *self._check_tariffs(entries, calls),
            *self._check_totals(statement, entries, release),
            *self._check_json_names(statement, release),
        ]
        self._lengths[statement.account] = len(entries)
        for entry in entries:
            self._note_seen(statement.account, entry)
        return [f"{statement.account}: {fault}" for fault in faults]

    @staticmethod
    def outstanding(statement: Statement) -> list[str]:
        """Name the timers and events of an account that have yet to book their entries."""
        booked = {(row["kind"], row["id"]) for row in statement.rows}
        return [
            f"{statement.account}: the {kind} of {row['id']} has not run"
            for row in statement.rows
            for kind in ("timer", "handler")
            if row["kind"] == "place" and (kind, row["id"]) not in booked
        ]

    def count_crossings(self, statement: Statement) -> Counter[str]:
        """Count an account's calls, timers and events that one side of a rename has written, and the other has read."""
        renames = {period.release.code: period.release.renames for period in self._periods}
        calls, crossings = self._calls.get(statement.account, {}), Counter[str]()
        orders = {row["id"]: row["tariff"][0] for row in statement.rows if row["kind"] == "place"}
        for row in statement.rows:
            kind = {"timer": "timers", "handler": "events"}.get(row["kind"], "calls")
            writer = calls[row["id"]].code if kind == "calls" else orders[row["id"]]
            # The nodes never get the release of a client whose canary is reverted in time.
            crossings[kind] += renames.get(writer) not in (None, renames[row["tariff"][0]])
        return crossings

    def _note_seen(self, account: str, entry: Entry) -> None:
        versions = self._seen.setdefault(account, {}).setdefault(entry.position, [])
        if entry not in versions:
            versions.append(entry)

    @staticmethod
    def _check_calls(entries: Sequence[Entry], calls: Mapping[str, Call], requested: float) -> Iterator[str]:
        booked: dict[tuple[str, str], Entry] = {}
        for entry in entries:
            call = calls.get(entry.id)
            if (entry.kind, entry.id) in booked:
                yield f"booked twice: {entry}"
            elif entry.kind in ("timer", "handler"):
                if (order := booked.get(("place", entry.id))) is None:
                    yield f"booked without its order: {entry}"
                elif entry.amount != order.amount:
                    yield f"the order has passed on {order.amount}, but the cluster stores {entry}"
            elif call is None:
                yield f"nobody has sent {entry}"
            elif call.outcome in ("failed", "declined"):
                yield f"a call failed with {call.error or 'Declined'}, but was applied: {entry}"
            elif (entry.kind, entry.amount, entry.options) != (call.kind, call.amount, call.options):
                yield f"the caller sent {call.amount} with {call.options}, but the cluster stores {entry}"
            booked[entry.kind, entry.id] = entry
        for call in calls.values():
            if call.outcome == "ok" and call.ended < requested and (call.kind, call.id) not in booked:
                yield f"an acknowledged call is lost: {call}"
            elif call.outcome == "declined" and call.declined != call.amount:
                yield f"an error has another amount than its call: {call}"

    def _check_seen(self, account: str, entries: Sequence[Entry]) -> Iterator[str]:
        seen = self._seen.get(account, {})
        for position, entry in enumerate(entries):
            for earlier in seen.get(position, ()):
                if earlier != entry:
                    yield f"a result has changed from {earlier} to {entry}"
        if len(entries) < self._lengths.get(account, 0):
            yield f"the entries from {len(entries)} on were read earlier, and are gone"

    def _check_tariffs(self, entries: Sequence[Entry], calls: Mapping[str, Call]) -> Iterator[str]:
        """Check each tariff against the time of its entry. That covers commands whose results nobody has seen."""
        periods: dict[Tariff, list[_Period]] = {}
        for period in self._periods:
            periods.setdefault(period.release.tariff, []).append(period)
        own_calls = [calls.get(entry.id) if entry.kind in ("place", "credit") else None for entry in entries]
        # An entry was booked after the calls of earlier entries began, and before those of later entries returned.
        earliest = accumulate((call.began if call else -math.inf for call in own_calls), max)
        ends = [call.ended if call and call.outcome == "ok" else math.inf for call in own_calls]
        latest = reversed(list(accumulate(reversed(ends), min)))
        for entry, after, before in zip(entries, earliest, latest, strict=True):
            if not any(
                each.began <= before and after <= each.ended for each in periods.get(entry.tariff, ())
            ):
                yield f"no release with this tariff could be in force when the cluster booked {entry}"

    def _check_totals(
        self, statement: Statement, entries: Sequence[Entry], release: Release
    ) -> Iterator[str]:
        """Check the dict against the table, and the stored fields that have come and gone."""
        marks_of = {period.release.tariff: period.release.marks for period in self._periods}
        totals = Counter({"entries": len(entries), **{f"mark_{mark}": 0 for mark in release.marks}})
        balance = sum(entry.amount * sum(entry.tariff) for entry in entries)
        totals.update(dict.fromkeys(release.names("value"), balance))
        for entry, row in zip(entries, statement.rows, strict=True):
            marks = {f"mark_{mark}": int(mark in marks_of.get(entry.tariff, ())) for mark in release.marks}
            if marks != {name: value for name, value in row.items() if name.startswith("mark_")}:
                yield f"the stored fields should be {marks}: {row}"
            totals.update(marks)
        if dict(totals) != statement.totals:
            yield f"the entries add up to {dict(totals)}, but the account has {statement.totals}"

    @staticmethod
    def _check_json_names(statement: Statement, release: Release) -> Iterator[str]:
        """Check that JSON clients of every release so far find the amount of each entry."""
        names = release.names("row")
        for row in statement.rows:
            if any(row.get(name) != row["amount"] for name in names):
                yield f"the amount should be in each of {names}: {row}"
