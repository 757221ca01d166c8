"""Finds the first value in a result or state that differs between two versions of a class.

Results and states are compared as *leaves*: scalar values with their paths, such as `bills[1].state`.

Only the old version's leaves are compared, since new ones have no counterpart. A renamed enum member with the same
value counts as equal, and so does a renamed field that is encoded by position. Values with a new `ConvertedFrom` are
not compared. A path does not name a union's member, so a field of the same name in another member is also skipped.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator

import msgspec

from raftlog.checks.flatten import LENGTH, MEMBER, QUERY, Leaves
from raftlog.deploy.comparing.replay import Answer
from raftlog.deploy.comparing.schema import MethodSchema, Schema, TypeSchema
from raftlog.machine.result import Kind

_STEP = re.compile(r"\.[^.\[#]+|\[(?:'(?:[^'\\]|\\.)*'|\"(?:[^\"\\]|\\.)*\"|[^\]]*)\]|#|[^.\[#]+")
"""Matches one step of a leaf's path, such as `.price` or `[12]`."""
_STRING = r"'(?:[^'\\]|\\.)*'|\"(?:[^\"\\]|\\.)*\""
_ARGUMENTS = rf"\((?:{_STRING}|[^'\"])*\)"
_ITEM = rf"(?:\[(?:{_STRING}|[^'\"\]])*\]|\.[^.\[#]+)"
"""Matches the step to any item of a container. The keys of a dict that fits a `TypedDict` look like fields."""

type _Scope = tuple[str, str]
"""The leaves among which a path counts: a command's name with an error's name or "", or one of the next two."""
_STATE: _Scope = ("", "state")
_EVENTS: _Scope = ("", "events")


class Difference(msgspec.Struct, frozen=True):
    """A leaf that differs between the two versions, with its path and both values."""

    path: str
    old: str
    new: str | None
    """The leaf's value in the new version; None if the leaf no longer exists."""

    @property
    def query(self) -> str:
        """The name of the query whose result contains the leaf; empty for any other leaf."""
        return self.path.removeprefix(QUERY).partition("(")[0] if self.path.startswith(QUERY) else ""


class Differ:
    """Compares the leaves of two versions of a class, allowing for harmless renames."""

    def __init__(self, old: Schema, new: Schema) -> None:
        self._members = [
            {name for kind in side.types() for name in kind.members.values()} for side in (old, new)
        ]
        self._moved = dict(_renamed_by_position(old, new))
        self._converted = _ConvertedPaths(old, new)

    def first_difference(self, method: str, was: Answer, now: Answer) -> Difference | None:
        """Return the first leaf of a command's outcome that differs or is missing in the new version, or None."""
        if was.kind is not now.kind:
            return Difference("", was.text, now.text)
        error = was.leaves.get("", "") if was.kind is Kind.ERROR else ""
        return next(self._differences(was.leaves, now.leaves, self._converted.in_answer(method, error)), None)

    def first_changed(self, was: Leaves, now: Leaves) -> Difference | None:
        """Return the first leaf that differs, or None. Removed attributes and fields are allowed, and so ignored."""
        steps: set[str] | None = None
        for difference in self._differences(was, now, self._converted.in_state):
            if difference.new is None and not difference.query:
                steps = _all_paths(now) if steps is None else steps
                if _is_removed_field(difference.path, now, steps):
                    continue
            return difference
        return None

    def _differences(self, was: Leaves, now: Leaves, converted: re.Pattern[str]) -> Iterator[Difference]:
        for place, text in was.items():
            if converted.match(place):
                continue
            new_text = now.get(place)
            if new_text is None and self._moved:
                new_text = now.get("".join(self._moved.get(step, step) for step in _STEP.findall(place)))
            if new_text != text and not (new_text is not None and self._is_renamed_member(text, new_text)):
                yield Difference(place, text, new_text)

    def _is_renamed_member(self, was: str, now: str) -> bool:
        """Return whether two leaves are the same enum member under an old and a new name."""
        old_member, new_member = MEMBER.fullmatch(was), MEMBER.fullmatch(now)
        if old_member is None or new_member is None or old_member[2] != new_member[2]:
            return False
        return old_member[1] not in self._members[1] and new_member[1] not in self._members[0]


class _ConvertedPaths:
    """Patterns that match the path of each leaf within a value that has a new `ConvertedFrom`."""

    def __init__(self, old: Schema, new: Schema) -> None:
        paths = defaultdict[_Scope, list[str]](list)
        for scope, path, _ in sorted(set(_conversions(new)) - set(_conversions(old))):
            paths[scope].append(path)
        self.in_state = _any_of(paths.pop(_STATE, ()))
        events = paths.pop(_EVENTS, [])
        self._in_events = _any_of(events)
        self._in_answers = {scope: _any_of([*own, *events]) for scope, own in paths.items()}

    def in_answer(self, method: str, error: str) -> re.Pattern[str]:
        """Return the pattern for a command's events and for its result, or for its error if `error` has a name."""
        return self._in_answers.get((method, error), self._in_events)


def _any_of(paths: Iterable[str]) -> re.Pattern[str]:
    """Compile a pattern that matches these paths and the paths below them. Without paths, nothing matches."""
    return re.compile("|".join(rf"{path}(?=[.\[#]|$)" for path in paths) or "(?!)")


def _all_paths(leaves: Leaves) -> set[str]:
    """Return the paths of all leaves, and of all objects and containers above them."""
    places: set[str] = set()
    for place in leaves:
        steps = _STEP.findall(place)
        while steps and (path := "".join(steps)) not in places:
            places.add(path)
            steps.pop()
    return places


def _is_removed_field(place: str, now: Leaves, steps: set[str]) -> bool:
    """Return whether a removed attribute or field explains a missing leaf, as opposed to a missing value."""
    parent = ""
    for step in _STEP.findall(place):
        if parent + step not in steps:
            return not step.startswith(("[", LENGTH)) and parent not in now
        parent += step
    return False


def _conversions(schema: Schema) -> Iterator[tuple[_Scope, str, str]]:
    """Yield the scope of each converted value, the pattern of its path, and the name of its function."""
    roots = [(_STATE, re.escape(name), kind) for name, kind in schema.attributes.items()]
    for name, kind in schema.events.items():
        roots.append((_EVENTS, rf"event\[\d+\] {re.escape(name)}", kind))
    for name, call in schema.calls.items():
        if call.is_query:
            query = QUERY + re.escape(name) + _ARGUMENTS
            roots += ((_STATE, query, kind) for kind in (call.result, *call.errors.values()))
        else:
            roots += (((name, error), "", kind) for error, kind in {"": call.result, **call.errors}.items())
    for scope, root, kind in roots:
        for path, function in _conversions_within(kind, root):
            yield scope, path, function


def _conversions_within(kind: TypeSchema, path: str) -> Iterator[tuple[str, str]]:
    if kind.conversion:
        yield path, kind.conversion
    for at, (name, part) in enumerate(kind.parts.items()):
        match kind.kind:
            case "object":  # a path has an event's fields by position
                step = rf"(?:\.{re.escape(name)}|\[{at}\])" if kind.by_position else rf"\.{re.escape(name)}"
            case "tuple":
                step = rf"\[{at}\]"
            case "union":
                step = ""
            case _:
                step = _ITEM
        yield from _conversions_within(part, path + step)


def _renamed_by_position(old: Schema, new: Schema) -> Iterator[tuple[str, str]]:
    """Yield the old and new path step of each renamed field in objects that are encoded by position."""
    for old_type, new_type in type_pairs(old, new):
        if old_type.by_position and new_type.by_position:
            for old_name, new_name in zip(old_type.parts, new_type.parts, strict=False):
                if old_name not in new_type.parts and new_name not in old_type.parts:
                    yield f".{old_name}", f".{new_name}"


def type_pairs(old: Schema, new: Schema) -> Iterator[tuple[TypeSchema, TypeSchema]]:
    """Yield the corresponding types of both versions, nested ones included. Types match by position, not name."""
    for wire_id, call in old.calls.items():
        if (new_call := new.calls.get(wire_id)) is not None:
            yield from call_pairs(call, new_call)
    for old_types, new_types in ((old.attributes, new.attributes), (old.events, new.events)):
        for name, kind in old_types.items():
            if name in new_types:
                yield from _paired([kind], [new_types[name]])


def call_pairs(old: MethodSchema, new: MethodSchema) -> Iterator[tuple[TypeSchema, TypeSchema]]:
    """Yield the corresponding result and parameter types of two versions of one method, nested ones included."""
    yield from _paired([old.result], [new.result])
    yield from _paired([kind for _, kind in old.parameters], [kind for _, kind in new.parameters])


def _paired(old: Iterable[TypeSchema], new: Iterable[TypeSchema]) -> Iterator[tuple[TypeSchema, TypeSchema]]:
    for old_type, new_type in zip(old, new, strict=False):
        yield old_type, new_type
        common = [name for name in old_type.parts if name in new_type.parts]
        yield from _paired(
            [old_type.parts[name] for name in common], [new_type.parts[name] for name in common]
        )
