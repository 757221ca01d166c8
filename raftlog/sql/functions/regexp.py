"""Linear-time regular expression matching for SQL's `regexp`.

Python's `re` backtracks, so a pattern such as `(a+)+$` could hang a node. This module builds an NFA (Thompson 1968)
from Python's parse tree, and turns it into a DFA lazily. As in RE2, backreferences and lookaround are rejected.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from importlib import import_module
from typing import Any, NamedTuple

from raftlog.sql.errors import NoValue

_PARSER: Any = import_module("re._parser")
_COMPILER: Any = import_module("re._compiler")
_MAX_NFA_STATES = 2000
_MAX_CACHED_TRANSITIONS = 20_000
"""Max number of cached DFA transitions per expression."""
_LAST_NEWLINE = "\n$"
"""The input symbol for a newline at the end of the text, before which `$` also matches."""
_END = ""


class _NfaState(NamedTuple):
    """An NFA state. State 0 accepts."""

    next: Sequence[int]
    """The successor states."""
    consumes: Callable[[str], object] | None = None
    """The test for the character that this state consumes; None if it consumes none."""
    assertion: Callable[[_LeftContext, str], bool] | None = None
    """The test of a zero-width assertion such as `^`; None if the state has none."""


class _LeftContext(NamedTuple):
    """What precedes a position in the text, as far as anchors and word boundaries need to know."""

    start: bool
    newline: bool
    word: bool
    ascii_word: bool


class RegularExpression:
    """A compiled pattern. The constructor raises `NoValue` for an invalid, unsupported or oversized pattern."""

    def __init__(self, pattern: str) -> None:
        try:
            parsed = _PARSER.parse(pattern)
        except re.error, OverflowError, RecursionError:
            raise NoValue("it is no regular expression") from None
        self._nodes = [_NfaState(())]
        self._first = self._add_all(parsed, parsed.state.flags, 0)
        self.cost = 1 + len(self._nodes) // 8
        """The cost of matching one character, in SQLite VM steps."""
        self._clear_cache()

    def search(self, text: str) -> bool:
        """Return whether the pattern matches anywhere in the text."""
        state = self._start
        ends_line = text.endswith("\n")
        for character in text[:-1] if ends_line else text:
            state = state[character]
            if state.matched:
                return True
        if ends_line:
            state = state[_LAST_NEWLINE]
        return state.matched or state[_END].matched

    def transition(self, nfa_states: Iterable[int], before: _LeftContext, symbol: str) -> _DfaState:
        """Compute the DFA state that a set of NFA states reaches on one input symbol."""
        self._cached_transitions += 1
        if self._cached_transitions > _MAX_CACHED_TRANSITIONS:
            self._clear_cache()
        character, successors = symbol[:1], set[int]()
        # Walk the epsilon closure. It includes the start state, because a match may begin at any position.
        waiting, seen = [self._first, *nfa_states], set[int]()
        while waiting:
            at = waiting.pop()
            if at in seen:
                continue
            seen.add(at)
            if at == 0:
                return _MATCHED
            node = self._nodes[at]
            if node.consumes is not None:
                if character and node.consumes(character):
                    successors.update(node.next)
            elif node.assertion is None or node.assertion(before, symbol):
                waiting.extend(node.next)
        key = frozenset(successors), _left_context(character)
        if key not in self._dfa_states:
            self._dfa_states[key] = _DfaState(self, *key)
        return self._dfa_states[key]

    def _clear_cache(self) -> None:
        self._cached_transitions = 0
        self._dfa_states: dict[tuple[frozenset[int], _LeftContext], _DfaState] = {}
        self._start = _DfaState(
            self, frozenset(), _LeftContext(start=True, newline=False, word=False, ascii_word=False)
        )

    def _add(self, node: _NfaState) -> int:
        if len(self._nodes) >= _MAX_NFA_STATES:
            raise NoValue("the regular expression is too large")
        self._nodes.append(node)
        return len(self._nodes) - 1

    def _add_all(self, items: Any, flags: int, following: int) -> int:
        """Compile a sequence of parsed items that continues at state `following`. Return its start state."""
        for kind, value in reversed(list(items)):
            following = self._add_item(str(kind), value, (kind, value), flags, following)
        return following

    def _add_item(self, kind: str, value: Any, item: Any, flags: int, following: int) -> int:
        match kind:
            case "LITERAL" | "NOT_LITERAL" | "ANY" | "IN":
                return self._add(_NfaState((following,), consumes=_one_character(item, flags)))
            case "AT":
                return self._add(_NfaState((following,), assertion=_position(str(value), flags)))
            case "BRANCH":
                return self._add(_NfaState([self._add_all(branch, flags, following) for branch in value[1]]))
            case "SUBPATTERN":
                _, added, removed, items = value
                return self._add_all(items, (flags | added) & ~removed, following)
            case "MAX_REPEAT" | "MIN_REPEAT":
                min_count, max_count, items = value
                return self._add_repeated(min_count, max_count, items, flags, following)
            case _:
                raise NoValue(
                    "regular expressions have no look-around, possessive parts or references to groups here"
                )

    def _add_repeated(self, min_count: int, max_count: int, items: Any, flags: int, following: int) -> int:
        start = following
        if max_count == _PARSER.MAXREPEAT:
            start = self._add(_NfaState(()))
            self._nodes[start] = _NfaState((self._add_all(items, flags, start), following))
        else:
            for _ in range(max_count - min_count):
                start = self._add(_NfaState((self._add_all(items, flags, start), following)))
        for _ in range(min_count):
            previous, start = start, self._add_all(items, flags, start)
            if start == previous:  # nothing is repeated
                break
        return start


class _DfaState(dict[str, "_DfaState"]):
    """A DFA state: a set of NFA states, and a lazily filled map from the next symbol to the next DFA state."""

    def __init__(
        self,
        expression: RegularExpression | None,
        nfa_states: frozenset[int],
        before: _LeftContext,
        *,
        matched: bool = False,
    ) -> None:
        super().__init__()
        self._expression = expression
        self._nfa_states = nfa_states
        self._before = before
        self.matched = matched

    def __missing__(self, symbol: str) -> _DfaState:
        assert self._expression is not None, "the accepting state has no transitions"
        self[symbol] = state = self._expression.transition(self._nfa_states, self._before, symbol)
        return state


def _left_context(character: str) -> _LeftContext:
    word = character.isalnum() or character == "_"
    return _LeftContext(
        start=False, newline=character == "\n", word=word, ascii_word=word and character.isascii()
    )


_MATCHED = _DfaState(None, frozenset(), _left_context(""), matched=True)


def _one_character(item: Any, flags: int) -> Callable[[str], object]:
    """Return a test for a single character, compiled by Python's `re`."""
    state = _PARSER.State()
    state.flags, state.str = flags, ""
    match: Callable[[str], object] = _COMPILER.compile(_PARSER.SubPattern(state, [item])).match
    return match


def _position(kind: str, flags: int) -> Callable[[_LeftContext, str], bool]:
    """Return the test for an anchor or word boundary."""
    lines = bool(flags & re.MULTILINE)

    def at_boundary(before: _LeftContext, symbol: str) -> bool:
        after = _left_context(symbol[:1])
        return before.ascii_word != after.ascii_word if flags & re.ASCII else before.word != after.word

    match kind:
        case "AT_BEGINNING" | "AT_BEGINNING_STRING":
            lines = lines and kind == "AT_BEGINNING"
            return lambda before, symbol: before.start or (lines and before.newline)
        case "AT_END":
            return lambda before, symbol: symbol in (_END, _LAST_NEWLINE) or (lines and symbol == "\n")
        case "AT_END_STRING":
            return lambda before, symbol: symbol == _END
        case "AT_BOUNDARY":
            return at_boundary
        case _:
            return lambda before, symbol: not at_boundary(before, symbol)


regular_expression = lru_cache(100)(RegularExpression)
"""Compile a pattern, with a cache of recent patterns."""
