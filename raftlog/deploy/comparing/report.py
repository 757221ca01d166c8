"""Explains a difference between two versions of a class: what differs, the likely cause, and how to fix it.

`describe` writes the message for the class's author or the operator. `causes` finds likely causes by comparing the
schemas of both versions.
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import zip_longest

from raftlog.checks.flatten import COLUMN, COLUMNS, LENGTH, MEMBER, PENDING, QUERY, SECRET_HASH
from raftlog.deploy.comparing.comparison import BehaviorChange, Comparison
from raftlog.deploy.comparing.diff import Difference, call_pairs, type_pairs
from raftlog.deploy.comparing.replay import RecordedCommand
from raftlog.deploy.comparing.schema import Dependency, MethodSchema, Schema, TypeSchema
from raftlog.deploy.taking_over.losses import WRITE_MIGRATION
from raftlog.machine.masking import masked_arguments
from raftlog.machine.saving.attributes import MIGRATION_ADVICE
from raftlog.machine.typed_machine import method_name_in
from raftlog.machine.values.object_fields import MASK
from raftlog.machine.values.serialization import split_call

_MAX_SHOWN = 120
"""The max characters shown of a value or of a command's arguments."""
_MAX_CAUSES = 2
_KINDS = {
    "OK": "with a value",
    "ERROR": "with an error",
    "FAULT": "with a fault",
    "BAD_COMMAND": "with a rejection",
}
"""The wording for each kind of query result."""


def describe(comparison: Comparison, finding: BehaviorChange, place: Callable[[RecordedCommand], str]) -> str:
    """Explain what differs, why, and how to fix it. `place` describes where a recorded command came from."""
    new, recorded = comparison.new, finding.command
    name = "" if recorded is None else method_name_in(recorded.body)
    call = "" if recorded is None else f"{_call_text(comparison, recorded)} ({place(recorded)})"
    if finding.kind == "unsteady":
        return (
            f"{new.name} as it was {finding.reason} the change is not deterministic: {call or 'its first state'} comes"
            " out differently when it runs again, so nothing can be said about the change. Test it with check_machine"
        )
    if finding.kind == "restore":
        return (
            f"{new.name} cannot restore what it wrote before the change: "
            f"{finding.reason.removesuffix(MIGRATION_ADVICE)}. For another type of an attribute, {WRITE_MIGRATION}"
        )
    if finding.kind == "stopped":
        return f"{call} cannot be applied any more: {finding.reason}"
    assert finding.difference is not None, f"{finding} names no difference"
    if finding.difference.path.startswith(PENDING):
        return (
            f"{finding.difference.path} would fail: {finding.difference.new}. Keep the "
            "command, or its name as an alias, while"
            " timers call it"
        )
    blamed = _blamed(comparison, finding, name)
    likely_causes = causes(comparison.old, new, blamed)[:_MAX_CAUSES]
    remedies = [] if types_changed(comparison.old, new) else [_remedy(comparison, finding, blamed)]
    difference = SECRET_HASH.sub("", _difference(comparison, call, finding))
    return ". ".join([difference, *map(_capitalised, likely_causes), *remedies])


def _blamed(comparison: Comparison, finding: BehaviorChange, command: str) -> str:
    """Return the method to blame: the query that differs, or the preceding command if only its code changed.

    Some state machines reveal their state only through queries, so a changed command first shows in a query.
    """
    old, new = comparison.old.calls, comparison.new.calls
    suspects = {finding.query, command} & old.keys() & new.keys()
    changed = {name for name in suspects if old[name].code != new[name].code}
    return command if changed == {command} else finding.query or command


def _difference(comparison: Comparison, call: str, finding: BehaviorChange) -> str:
    machine, difference = comparison.new.name, finding.difference
    assert difference is not None, f"{finding} names no difference"
    was, now = _value(difference.old), "nothing" if difference.new is None else _value(difference.new)
    if was == now:  # an enum member whose value has changed
        was, now = difference.old.strip("<>"), str(difference.new).strip("<>")
    if SECRET_HASH.search(was) and SECRET_HASH.search(now):
        was, now = "a secret", "another secret"
    elif SECRET_HASH.search(was + now):  # only one version declares the value secret
        was, now = (
            repr(MASK) if text.removeprefix("b").startswith(("'", '"')) else text for text in (was, now)
        )
    where = _place_text(machine, difference)
    # A query's arguments come from any recorded command.
    if finding.query and any(_secrets(comparison, method) for method in comparison.old.calls):
        where = f"{machine}.{finding.query}(...)"
    match finding.kind:
        case "answer" if difference.path:
            return f"{call} returned a result with {difference.path.lstrip('.')} = {was}, and now with {now}"
        case "answer":
            return f"{call} returned {was}, and now returns {now}"
        case "start":
            return f"{where} was {was} before the change, and is {now} after it, before any command"
        case "query" if not call:
            return f"{where} returned {was}, and now returns {now}, from the same state"
        case "query":
            return f"after {call}, {where} returned {was}, and now returns {now}"
        case _:
            return f"after {call}, {where} was {was}, and is {now} now"


def _place_text(machine: str, difference: Difference) -> str:
    place = difference.path.removeprefix(QUERY)
    if place.endswith(LENGTH):
        return f"the length of {machine}.{place.removesuffix(LENGTH)}"
    return f"{machine}.{place.removesuffix(': ')}"


def _remedy(comparison: Comparison, finding: BehaviorChange, name: str) -> str:
    """Return advice on how to avoid the difference, or how to approve it."""
    if finding.difference is not None and finding.difference.path.endswith((COLUMN, COLUMNS)):
        return "A migration that has run never runs again: leave it as it was, and append another one"
    if finding.kind == "start":
        return "If an attribute needs another initial value, set it with a command"
    call = comparison.new.calls.get(name)
    if call is None:
        return "Earlier entries keep their meaning only if the class still knows them"
    decorator = "query" if call.is_query else "command"
    return f"If you mean that, approve it with `@{decorator}(revision={call.revision + 1})` above {call.name}"


def _capitalised(sentence: str) -> str:
    """Capitalize a sentence, unless it begins with an identifier."""
    first = sentence.split(maxsplit=1)[0]
    return sentence[:1].upper() + sentence[1:] if first.isalpha() and first.islower() else sentence


def _secrets(comparison: Comparison, method: str) -> set[int]:
    """Return the positions of a method's parameters that are secret in either version."""
    calls = (schema.calls.get(method) for schema in (comparison.old, comparison.new))
    return {position for call in calls if call is not None for position in call.secrets}


def _call_text(comparison: Comparison, recorded: RecordedCommand) -> str:
    machine = comparison.new.name
    try:
        name, *arguments = split_call(recorded.body)
    except ValueError, RecursionError:
        return machine
    arguments = masked_arguments(arguments, _secrets(comparison, str(name)))
    return f"{machine}.{name}({_truncate(', '.join(map(repr, arguments)))})"


def _value(text: str) -> str:
    member = MEMBER.fullmatch(text)
    return _truncate(_KINDS.get(text, text) if member is None else member[1])


def _truncate(text: str) -> str:
    return text if len(text) <= _MAX_SHOWN else f"{text[: _MAX_SHOWN - 3]}..."


def causes(old: Schema, new: Schema, name: str = "") -> list[str]:
    """Return the likely causes of a difference, most likely first. `name` is the wire id of the method that differs."""
    old_call, new_call = old.calls.get(name), new.calls.get(name)
    explanations = list(_signature_changes(name, old_call, new_call)) if old_call is not None else []
    explanations += types_changed(old, new)
    if old_call is not None and new_call is not None:
        for old_type, new_type in call_pairs(old_call, new_call):
            explanations += _default_changes(new_type.name, old_type.defaults, new_type.defaults)
        if not explanations and old_call.code != new_call.code:
            explanations.append(
                f"{new.name}.{new_call.name} ({_first_changed(old_call, new_call)}) does something else now"
            )
        elif not explanations:
            explanations += _dependency_changes(
                f"{new.name}.{new_call.name} ({new_call.place})", old_call.uses, new_call.uses
            )
    return list(dict.fromkeys(explanations))


def _first_changed(old: MethodSchema, new: MethodSchema) -> str:
    """Return the location of a method's first changed line, such as `shop.py:23`, or else of the method itself."""
    line_pairs = zip_longest(new.lines.items(), old.lines.values()) if old.lines else ()
    number = next((line[0] for line, was in line_pairs if line is not None and line[1] != was), None)
    return new.place if number is None else f"{new.place.rpartition(':')[0]}:{number}"


def _dependency_changes(
    where: str, old: Mapping[str, Dependency], new: Mapping[str, Dependency]
) -> Iterator[str]:
    """Describe the changes in the constants and functions that a method uses."""
    for name, was in old.items():
        now = new.get(name, was)
        if was.code and now.code and was.code != now.code:
            yield f"{where} uses {name} ({now.text}), which does something else now"
        elif not was.code and now != was:
            yield f"{where} uses {name}, which was {was.text} and is {now.text}, also for earlier commands"


def types_changed(old: Schema, new: Schema) -> list[str]:
    """Describe the changes of enums, objects and attribute types that make the new version misread stored data."""
    changes = [text for pair in type_pairs(old, new) for text in _type_changes(*pair)]
    for name, kind in old.attributes.items():
        if not _is_extension(kind, new.attributes.get(name, kind)):
            changes.append(f"the type of {new.name}.{name} has changed: {WRITE_MIGRATION}")
    return list(dict.fromkeys(changes))


def _is_extension(old: TypeSchema, new: TypeSchema) -> bool:
    """Return whether two types have the same structure, except for new fields with defaults."""
    is_alike = old.kind == new.kind and old.parts.keys() <= new.parts.keys() <= {*old.parts, *new.defaults}
    return is_alike and all(_is_extension(kind, new.parts[name]) for name, kind in old.parts.items())


def _signature_changes(name: str, old: MethodSchema, new: MethodSchema | None) -> Iterator[str]:
    """Describe the incompatible changes of a method's name and parameters."""
    if new is None:
        decorator = "query" if old.is_query else "command"
        yield (
            f"there is no {decorator} `{name}` any more: keep it, or if it was renamed, write"
            f" `@{decorator}(aliases=['{name}'])` above its new name"
        )
        return
    old_names, new_names = ([parameter for parameter, _ in call.parameters] for call in (old, new))
    common = zip(old.parameters, new.parameters, strict=False)
    yield from _default_changes(new.name, old.defaults, new.defaults)
    if old_names != new_names[: len(old_names)] and set(old_names) <= set(new_names):
        yield (
            f"calls hold their arguments by position, and {old.signature} has become {new.signature}: keep the order,"
            " and add new ones at the end"
        )
        return
    for at, ((before, kind), (after, now_kind)) in enumerate(common, 1):
        if kind.kind != now_kind.kind:
            yield (
                f"argument {at} of {new.name} was `{before}: {_text(kind)}` and is `{after}: {_text(now_kind)}`: calls"
                f" in the log hold the old type; leave {new.name} as it was, and add a command"
            )
        elif before != after:
            yield (
                f"argument {at} of {new.name} was `{before}` and is `{after}`: if that has another meaning, or another"
                f" unit, earlier calls are misread; leave {new.name} as it was, and add a command"
            )


def _type_changes(old: TypeSchema, new: TypeSchema) -> Iterator[str]:
    """Describe the incompatible changes of an enum's members or an object's fields."""
    for value, name in old.members.items():
        now = new.members.get(value)
        if now != name and (now is None or name in new.members.values() or now in old.members.values()):
            members = ", ".join(f"{member} = {number}" for number, member in old.members.items())
            became = "no member any more" if now is None else f"{now} now"
            yield (
                f"{new.name} was renumbered: {value} was {name} and is {became}. Logs and snapshots hold the values:"
                f" keep them ({members}), and give new members new ones"
            )
            return
    if (
        old.by_position
        and set(old.parts) <= set(new.parts)
        and [*old.parts] != [*new.parts][: len(old.parts)]
    ):
        yield (
            f"{new.name} is encoded by position, and its fields {', '.join(old.parts)} have become"
            f" {', '.join(new.parts)}: keep the order, and add new ones at the end"
        )
    removed = (
        [name for name in old.parts if name not in new.parts] if old.kind == new.kind == "object" else []
    )
    for name in removed:
        if not old.by_position or len(new.parts) < len(old.parts):  # otherwise its position remains
            yield f"{new.name}.{name} is gone: keep it, with a default"


def _default_changes(where: str, old: Mapping[str, str], new: Mapping[str, str]) -> Iterator[str]:
    for name, default in old.items():
        if new.get(name, default) != default:
            yield (
                f"{where}.{name} has the default {new[name]}, which was {default}: calls that leave it out change their"
                " meaning"
            )


def _text(kind: TypeSchema) -> str:
    return kind.name or kind.kind
