"""Says why a changed class may do something else: what its declarations show, and what to write instead."""

from collections.abc import Iterator, Mapping
from itertools import zip_longest

from raftlog.machine.upgrades.declared import Declared, DeclaredCall, DeclaredType
from raftlog.machine.upgrades.matching import call_pairs, is_alike, pairs
from raftlog.machine.upgrades.used import Used


def causes(old: Declared, new: Declared, name: str = "") -> list[str]:
    """The probable causes, the likeliest first; `name` is the wire id of the command that differs."""
    one, other = old.calls.get(name), new.calls.get(name)
    found = list(_of_call(name, one, other)) if one is not None else []
    found += types_changed(old, new)
    if one is not None and other is not None:
        for was, now in call_pairs(one, other):
            found += _of_defaults(now.name, was.defaults, now.defaults)
        if not found and one.code != other.code:
            found.append(f"{new.name}.{other.name} ({_first_changed(one, other)}) does something else now")
        elif not found:
            found += _of_what_it_uses(f"{new.name}.{other.name} ({other.place})", one.uses, other.uses)
    return list(dict.fromkeys(found))


def _first_changed(old: DeclaredCall, new: DeclaredCall) -> str:
    """`shop.py:23`: the first line that is not as it was, or else the beginning of the method."""
    both = zip_longest(new.lines.items(), old.lines.values()) if old.lines else ()
    number = next((line[0] for line, was in both if line is not None and line[1] != was), None)
    return new.place if number is None else f"{new.place.rpartition(':')[0]}:{number}"


def _of_what_it_uses(where: str, old: Mapping[str, Used], new: Mapping[str, Used]) -> Iterator[str]:
    for name, was in old.items():
        now = new.get(name, was)
        if was.code and now.code and was.code != now.code:
            yield f"{where} uses {name} ({now.text}), which does something else now"
        elif not was.code and now != was:
            yield f"{where} uses {name}, which was {was.text} and is {now.text}, also for commands of before"


def types_changed(old: Declared, new: Declared) -> list[str]:
    """What has become of enums and objects that would misread what is stored."""
    found = [text for pair in pairs(old, new) for text in _of_type(*pair)]
    for name, kind in old.attributes.items():
        if not is_alike(kind, new.attributes.get(name, kind)):
            found.append(
                f"the type of {new.name}.{name} has changed: raise `version`, name the `predecessor` and write"
                " `migrate`"
            )
    return list(dict.fromkeys(found))


def _of_call(name: str, old: DeclaredCall, new: DeclaredCall | None) -> Iterator[str]:
    if new is None:
        what = "query" if old.is_query else "command"
        yield (
            f"there is no {what} `{name}` any more: keep it, or if it was renamed, write"
            f" `@{what}(aliases=['{name}'])` above its new name"
        )
        return
    was, now = ([parameter for parameter, _ in call.parameters] for call in (old, new))
    common = zip(old.parameters, new.parameters, strict=False)
    yield from _of_defaults(new.name, old.defaults, new.defaults)
    if was != now[: len(was)] and set(was) <= set(now):
        yield (
            f"calls hold their arguments by position, and {old.signature} has become {new.signature}: keep the order,"
            " and add new ones at the end"
        )
        return
    for at, ((before, kind), (after, now_kind)) in enumerate(common, 1):
        if kind.kind != now_kind.kind:
            yield (
                f"argument {at} of {new.name} was `{before}: {_text(kind)}` and is `{after}: {_text(now_kind)}`: calls"
                f" of before hold the former; leave {new.name} as it was, and add a command"
            )
        elif before != after:
            yield (
                f"argument {at} of {new.name} was `{before}` and is `{after}`: if that has another meaning, or another"
                f" unit, calls of before are misread; leave {new.name} as it was, and add a command"
            )


def _of_type(old: DeclaredType, new: DeclaredType) -> Iterator[str]:
    for value, name in old.members.items():
        now = new.members.get(value)
        if now != name and (now is None or name in new.members.values() or now in old.members.values()):
            members = ", ".join(f"{each} = {number}" for number, each in old.members.items())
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
    gone = [name for name in old.parts if name not in new.parts] if old.kind == new.kind == "object" else []
    for name in gone:
        named = f"{new.name}.{name}"
        successors = [
            each
            for each, kind in new.parts.items()
            if each not in old.parts and is_alike(old.parts[name], kind)
        ]
        if successors and not old.by_position:
            yield (
                f"{named} seems to be {new.name}.{successors[0]} now: logs and snapshots hold it as `{name}`, which is"
                f" passed over; keep the name `{name}`"
            )
        elif not successors:
            yield f"{named} is gone: keep it, with a default"


def _of_defaults(where: str, old: Mapping[str, str], new: Mapping[str, str]) -> Iterator[str]:
    for name, default in old.items():
        if new.get(name, default) != default:
            yield (
                f"{where}.{name} has the default {new[name]}, which was {default}: calls that leave it out change their"
                " meaning"
            )


def _text(kind: DeclaredType) -> str:
    return kind.name or kind.kind
