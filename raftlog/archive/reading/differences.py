"""Runs some of the past again, with another class or without some commands, and lists what then differs."""

from collections.abc import Iterator
from itertools import chain
from typing import Any

import msgspec

from raftlog.archive.reading.commands import PastCommand, describe
from raftlog.archive.reading.past import Past, Step
from raftlog.archive.reading.reference import EntryOutcome, LocalRun, Question, Reference
from raftlog.machine.event import Emitted, Position
from raftlog.machine.result import Kind
from raftlog.machine.typed import name_in
from raftlog.machine.upgrades.matching import Matching, Unlike
from raftlog.machine.upgrades.replay import Answer

MOST_LISTED = 1000
_BOOKKEEPING = ("client sessions", "time")
"""Parts of a state that differ whenever an answer does."""


class Changed(msgspec.Struct, frozen=True, kw_only=True):
    """A command whose answer or events are others now."""

    command: PastCommand
    """With the answer of now."""
    place: str
    """The first thing in the answer that differs, such as `[0].changes`; empty: the whole."""
    was: str
    now: str
    approved: bool = False
    """The command has a new `revision`."""


class Differences(msgspec.Struct, kw_only=True):
    """What a second run of some of the past does otherwise."""

    machine: str
    commands: int = 0
    """That were compared."""
    count: int = 0
    """Of those that differ."""
    unapproved: int = 0
    changed: list[Changed] = []
    """The first `MOST_LISTED` of them."""
    parts: list[str] = []
    """The attributes or tables that differ at the end."""

    def add(self, changed: Changed) -> None:
        """Count one more."""
        self.count += 1
        self.unapproved += not changed.approved
        if len(self.changed) < MOST_LISTED:
            self.changed.append(changed)


def compare(reference: Reference, past: Past[Any], end: Position) -> Differences:
    """Take a past that stands where the reference does to the end. Raises ArchiveError."""
    start, own, found = past.position, LocalRun(past, end), Differences(machine=past.history.name)
    classes = reference.declared(), own.declared()
    matching, outcomes = Matching(*classes), chain.from_iterable(iter(reference.outcomes, []))
    for step in past.steps(end):
        first = start.ordinal if step.entry.index == start.index else 0
        found.commands += len(step.results) - first
        now = EntryOutcome(list(step.results), list(past.applier.emitted))
        for ordinal, old, new in _unlike_bytes(step, first, next(outcomes), now):
            if (unlike := _unlike(matching, reference.explain(old), own.explain(new))) is not None:
                calls = filter(None, (each.calls.get(name_in(old.body)) for each in classes))
                changed = Changed(
                    command=describe(
                        found.machine, step.entry, ordinal, step.commands[ordinal], new.result, past.state
                    ),
                    place=unlike.place,
                    was=unlike.was,
                    now=unlike.now or "nothing",
                    approved=len({each.revision for each in calls}) > 1,
                )
                found.add(changed)
    before, after = reference.parts(), own.parts()
    found.parts = [
        each for each in sorted({*before, *after} - {*_BOOKKEEPING}) if before.get(each) != after.get(each)
    ]
    return found


def _unlike_bytes(
    step: Step, first: int, was: EntryOutcome, now: EntryOutcome
) -> Iterator[tuple[int, Question, Question]]:
    """The commands whose outcomes are encoded differently, but for those that were taken out."""
    if was == now:
        return
    old_events, new_events = _by_ordinal(was.events), _by_ordinal(now.events)
    for ordinal in range(first, len(now.results)):
        body = step.commands[ordinal].body
        old = Question(body, was.results[ordinal], old_events.get(ordinal, []))
        new = Question(body, now.results[ordinal], new_events.get(ordinal, []))
        if old != new and new.result.kind is not Kind.SKIPPED:
            yield ordinal, old, new


def _by_ordinal(events: list[Emitted]) -> dict[int, list[Emitted]]:
    found: dict[int, list[Emitted]] = {}
    for each in events:
        found.setdefault(each.ordinal, []).append(each)
    return found


def _unlike(matching: Matching, was: Answer, now: Answer) -> Unlike | None:
    return (
        Unlike("", was.text, now.text)
        if was.kind is not now.kind
        else matching.first_unlike(was.leaves, now.leaves)
    )
