"""Words what a changed class does otherwise, for the author of the class and for who upgrades a node."""

from collections.abc import Callable

from raftlog.machine.typed import name_in
from raftlog.machine.upgrades.causes import causes, types_changed
from raftlog.machine.upgrades.comparison import Comparison, Finding
from raftlog.machine.upgrades.content import COLUMN, COLUMNS
from raftlog.machine.upgrades.leaves import LENGTH, MEMBER, QUERY
from raftlog.machine.upgrades.matching import Unlike
from raftlog.machine.upgrades.replay import Recorded
from raftlog.machine.upgrades.timers import PENDING
from raftlog.machine.wire import split_call

_SHOWN = 120
"""Characters of a value, or of a command's arguments."""
_CAUSES = 2
_KINDS = {
    "OK": "with a value",
    "ERROR": "with an error",
    "FAULT": "with a fault",
    "BAD_COMMAND": "with a refusal",
}
"""How a query was answered."""


def describe(comparison: Comparison, finding: Finding, place: Callable[[Recorded], str]) -> str:
    """What differs, why, and what to write instead; `place` says where a command is from."""
    new, recorded = comparison.new, finding.command
    name = "" if recorded is None else name_in(recorded.body)
    call = "" if recorded is None else f"{_call_text(new.name, recorded)} ({place(recorded)})"
    if finding.what == "unsteady":
        return (
            f"{new.name} as it was {finding.reason} the change is not deterministic: {call or 'its first state'} comes"
            " out differently when it runs again, so nothing can be said about the change. Test it with check_machine"
        )
    if finding.rename is not None:
        return _rename_text(new.name, finding.rename.parent, finding.rename.was, finding.rename.now)
    if finding.what == "restore":
        return (
            f"{new.name} cannot restore what it wrote before the change: {finding.reason}. For another type of an"
            " attribute raise `version`, name the `predecessor` and write `migrate`"
        )
    if finding.what == "stopped":
        return f"{call} cannot be applied any more: {finding.reason}"
    assert finding.unlike is not None, f"{finding} says what differs"
    if finding.unlike.place.startswith(PENDING):
        return (
            f"{finding.unlike.place} would fail: {finding.unlike.now}. Keep the command, or its name as an alias, while"
            " timers call it"
        )
    blamed = _blamed(comparison, finding, name)
    found = causes(comparison.old, new, blamed)[:_CAUSES]
    way_out = [] if types_changed(comparison.old, new) else [_way_out(comparison, finding, blamed)]
    return ". ".join([_difference(new.name, call, finding), *map(_capitalised, found), *way_out])


def _blamed(comparison: Comparison, finding: Finding, command: str) -> str:
    """The query that answers otherwise, or the command before it: some machines show their state by queries only."""
    old, new = comparison.old.calls, comparison.new.calls
    asked = {finding.query, command} & old.keys() & new.keys()
    changed = {name for name in asked if old[name].code != new[name].code}
    return command if changed == {command} else finding.query or command


def _difference(machine: str, call: str, finding: Finding) -> str:
    unlike = finding.unlike
    assert unlike is not None, f"{finding} says what differs"
    was, now = _value(unlike.was), "nothing" if unlike.now is None else _value(unlike.now)
    if was == now:  # a member that has another number
        was, now = unlike.was.strip("<>"), str(unlike.now).strip("<>")
    where = _place_text(machine, unlike)
    match finding.what:
        case "answer" if unlike.place:
            return f"{call} answered with {unlike.place.lstrip('.')} = {was}, and now with {now}"
        case "answer":
            return f"{call} answered {was}, and now answers {now}"
        case "start":
            return f"{where} was {was} before the change, and is {now} after it, before any command"
        case "query" if not call:
            return f"{where} answered {was}, and now answers {now}, from the same state"
        case "query":
            return f"after {call}, {where} answered {was}, and now answers {now}"
        case _:
            return f"after {call}, {where} was {was}, and is {now} now"


def _place_text(machine: str, unlike: Unlike) -> str:
    place = unlike.place.removeprefix(QUERY)
    if place.endswith(LENGTH):
        return f"the length of {machine}.{place.removesuffix(LENGTH)}"
    return f"{machine}.{place.removesuffix(': ')}"


def _way_out(comparison: Comparison, finding: Finding, name: str) -> str:
    if finding.unlike is not None and finding.unlike.place.endswith((COLUMN, COLUMNS)):
        return "A migration that has run never runs again: leave it as it was, and append another one"
    if finding.what == "start":
        return "If an attribute must begin otherwise, set it with a command"
    call = comparison.new.calls.get(name)
    if call is None:
        return "Entries of before keep their meaning only if the class still knows them"
    what = "query" if call.is_query else "command"
    approval = f"If you mean that, approve it with `@{what}(revision={call.revision + 1})` above {call.name}"
    if call.is_query:
        return approval
    return f"{approval}; to change it from one entry on, raise `version` and ask `context.version`"


def _rename_text(machine: str, parent: str, was: str, now: str) -> str:
    owner = f"{machine}.{parent}" if parent else machine
    return (
        f"{owner}.{was} seems to be {owner}.{now} now: snapshots hold it as `{was}`, and its content would be lost."
        f" Keep the name `{was}`, or raise `version`, name the `predecessor` and write a `migrate` that takes it over"
    )


def _capitalised(sentence: str) -> str:
    """Unless it begins with a name."""
    first = sentence.split(maxsplit=1)[0]
    return sentence[:1].upper() + sentence[1:] if first.isalpha() and first.islower() else sentence


def _call_text(machine: str, recorded: Recorded) -> str:
    try:
        name, *arguments = split_call(recorded.body)
    except (ValueError, RecursionError):
        return machine
    return f"{machine}.{name}({_cut(', '.join(map(repr, arguments)))})"


def _value(text: str) -> str:
    member = MEMBER.fullmatch(text)
    return _cut(_KINDS.get(text, text) if member is None else member[1])


def _cut(text: str) -> str:
    return text if len(text) <= _SHOWN else f"{text[: _SHOWN - 3]}..."
