"""`SqlStatement`: classifies an SQL statement by its tokens.

Commands depend on the classification, so a change needs a feature level. `raftlog.past` has the earlier rules.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, lru_cache
from itertools import dropwhile, islice, pairwise, takewhile
from typing import Final

from raftlog.sql.text import tokenizer
from raftlog.sql.text.tokenizer import Token, folded, unquoted

FIRST_WORDS: Final = 10
"""The number of leading tokens that identify a statement's kind and table."""
_MAX_CACHED_STATEMENTS = 1000
_MAX_CACHED_LENGTH = 4000
_CHANGE_VERBS = ("insert", "update", "delete", "replace")
_QUOTES = frozenset("\"'`")
_SUMMARY_FUNCTIONS = ("avg", "count", "sum", "total")


class SqlStatement:
    """The kind of an SQL statement, and the names in it. The statement is not validated.

    Comments and leading semicolons are ignored, and quoted text is never a keyword. Words and names are returned
    without quotes, and with their ASCII letters in lower case. Each property reads only as much text as it needs.

    In a command, use `Database.classify`, which keeps the rules of the command's feature level.

    Example:
        statement = SqlStatement.of('/* import */ REPLACE INTO main."Stock" VALUES (?)')
        assert (statement.verb, statement.table, statement.changes_rows) == ("replace", "stock", True)
    """

    def __init__(self, sql: str) -> None:
        self.sql: Final = sql

    @classmethod
    def of(cls, sql: str) -> SqlStatement:
        """Classify a statement. The results for recent short statements are cached."""
        kind: Callable[[str], SqlStatement] = cls
        return _cached(kind, sql) if type(sql) is str and len(sql) <= _MAX_CACHED_LENGTH else cls(sql)

    @staticmethod
    def split(script: str) -> Iterator[str]:
        """Split a script into its statements, without the comments before them."""
        return tokenizer.statements(script)

    def tokens(self, start: int = 0) -> Iterator[Token]:
        """Yield the tokens from offset `start` on as `re.Match` objects, without whitespace and comments.

        `lastgroup` is `word`, `quoted` (a name or string), `literal`, `parameter`, `unclosed` or `operator`.
        """
        return tokenizer.tokens(self.sql, start)

    folded = staticmethod(folded)
    unquoted = staticmethod(unquoted)

    @cached_property
    def verb(self) -> str:
        """The first word, or "" if there is none."""
        first = tokenizer.first_token(self.sql)
        return folded(first[0]) if first and first.lastgroup == "word" else ""

    @cached_property
    def main_verb(self) -> str:
        """The `verb`, or the first word after a `with` clause."""
        return "".join(_keywords(self._head(self._main_start, 1))) if self.verb == "with" else self.verb

    @cached_property
    def words(self) -> tuple[str, ...]:
        """The first ten tokens."""
        return tuple(map(_name, self._head(self._start)))

    @property
    def is_select(self) -> bool:
        return self.main_verb in ("select", "values")

    @property
    def changes_rows(self) -> bool:
        """Whether the `main_verb` is `insert`, `update`, `delete` or `replace`."""
        return self.main_verb in _CHANGE_VERBS

    @property
    def changes_schema(self) -> bool:
        return self.verb in ("create", "alter", "drop")

    @cached_property
    def conflict_policy(self) -> str:
        """The word after `insert or` or `update or`, `replace` for that statement, and otherwise ""."""
        match _keywords(self._head(self._main_start, 3)):
            case ["replace", *_]:
                return "replace"
            case ["insert" | "update", "or", policy]:
                return policy
            case _:
                return ""

    @cached_property
    def replaces_rows(self) -> bool:
        """Whether the statement is a `replace`, an `insert or replace` or an `update or replace`."""
        return self.main_verb == "replace" or (
            self.changes_rows and _keywords(self._head(self._main_start, 3))[1:] == ["or", "replace"]
        )

    @cached_property
    def has_returning(self) -> bool:
        return "returning" in folded(self.sql) and self.changes_rows and self.contains("returning")

    @cached_property
    def has_from_clause(self) -> bool:
        """Whether a `select` or an `update` in the text has `from`."""
        pairs = pairwise(folded(token[0]) for token in self.tokens())
        return any(word == "from" and before not in ("delete", "distinct") for before, word in pairs)

    @cached_property
    def needs_single_rows(self) -> bool:
        """Whether `executemany` may differ between Python versions, because of `returning` or a named parameter."""
        return self.verb in _CHANGE_VERBS and (self.has_returning or any(mark in self.sql for mark in ":@$"))

    @cached_property
    def table(self) -> str:
        """The table that the statement writes, creates, alters or drops, without its schema; otherwise ""."""
        head = self._head(self._main_start)
        match _keywords(head):
            case (
                ["insert", "or", _, "into", *rest]
                | ["insert" | "replace", "into", *rest]
                | ["update", "or", _, *rest]
                | ["update", *rest]
                | ["delete", "from", *rest]
                | ["create" | "alter" | "drop", "table", *rest]
                | ["create", "virtual" | "temp" | "temporary", "table", *rest]
            ):
                return _object_name(head[len(head) - len(rest) :])
            case _:
                return ""

    @cached_property
    def new_table_name(self) -> str:
        """The name after `alter table ... rename to`; otherwise ""."""
        if self.verb != "alter":
            return ""
        head = self._head(self._start)
        return _name(head[-1]) if _keywords(head[-3:-1]) == ["rename", "to"] else ""

    @cached_property
    def fill(self) -> tuple[str, frozenset[str]] | None:
        """The table or view that gets the rows of a `select`, and all names after `from`; None if there is none.

        A summary, whose `select` counts or sums outside subqueries, is no fill.
        """
        if self.main_verb not in ("insert", "replace", "create") or not self._may_mention(["select"]):
            return None
        head = self._head(self._main_start)
        target = _object_name(head[2:]) if _keywords(head[:2]) == ["create", "view"] else self.table
        outermost = self._outermost_words()
        if not target or "values" in outermost:
            return None
        calls = {word for word, after in pairwise(outermost) if after == "("}
        if not calls.isdisjoint(_SUMMARY_FUNCTIONS) and "over" not in outermost:
            return None
        return target, frozenset(
            map(_name, dropwhile(lambda token: folded(token[0]) != "from", self.tokens()))
        )

    @cached_property
    def pragma(self) -> tuple[str, str]:
        """The name and value in `pragma main.name = value`. Missing parts, or both for a non-pragma, are ""."""
        return (
            pragma_setting([word for word in self.words[1:] if word != "=="])
            if self.verb == "pragma"
            else ("", "")
        )

    @property
    def defers_foreign_keys(self) -> bool:
        name, value = self.pragma
        return name == "defer_foreign_keys" and value in ("on", "1", "yes", "true")

    @cached_property
    def savepoint(self) -> tuple[str, str] | None:
        """The verb and the name if the whole text is a `savepoint`, `release` or `rollback to`; otherwise None."""
        if self.verb not in ("savepoint", "release", "rollback"):
            return None
        *keywords, name = self._head(self._start)
        is_last = tokenizer.first_token(self.sql, name.end()) is None
        if not is_last or name.lastgroup not in ("word", "quoted"):
            return None
        match _keywords(keywords):
            case (
                ["savepoint" | "release", *rest]
                | ["rollback", "to", *rest]
                | ["rollback", "transaction", "to", *rest]
                | ["rollback", "transaction", _, "to", *rest]
            ) if not rest or (rest == ["savepoint"] and self.verb != "savepoint"):
                return self.verb, _name(name)
            case _:
                return None

    def contains(self, *phrases: str) -> bool:
        """Return whether the text has any of these lower-case keywords, or sequences such as `do update`."""
        text = folded(self.sql)
        candidates = [phrase for phrase in phrases if all(word in text for word in phrase.split())]
        if not candidates:
            return False
        code = " ".join(token[0] if token.lastgroup == "word" else "?" for token in tokenizer.tokens(text))
        return any(f" {phrase} " in f" {code} " for phrase in candidates)

    def mentions(self, *names: str) -> bool:
        """Return whether any token is one of these lower-case names. SQLite also accepts a string as a name."""
        return self._may_mention(names) and any(_name(token) in names for token in self.tokens())

    def calls(self, *functions: str) -> bool:
        """Return whether any of these lower-case names is followed by an opening parenthesis."""
        return self._may_mention(functions) and any(
            after[0] == "(" and _name(token) in functions for token, after in pairwise(self.tokens())
        )

    def replaced_tables(self) -> list[tuple[str, str]]:
        """Return the spelling and the name of each table whose rows the body of a trigger replaces."""
        tokens = list(self.tokens()) if self._may_mention(["replace"]) else []
        words = _keywords(tokens)
        return [
            (token[0], _name(token))
            for at, token in enumerate(tokens)
            if words[at - 2 : at] == ["replace", "into"] or words[at - 3 : at] == ["update", "or", "replace"]
        ]

    @cached_property
    def _start(self) -> int:
        first = tokenizer.first_token(self.sql)
        return first.start() if first else len(self.sql)

    @cached_property
    def _main_start(self) -> int:
        """The offset after the `with` clause."""
        if self.verb != "with":
            return self._start
        ends = tokenizer.group_ends(self.sql)
        return next(
            (end for end in ends if _keywords(self._head(end, 1)) not in (["as"], [","])), len(self.sql)
        )

    def _head(self, start: int, count: int = FIRST_WORDS) -> list[Token]:
        return list(takewhile(lambda token: token[0] != ";", islice(self.tokens(start), count)))

    def _outermost_words(self) -> list[str]:
        """Return the tokens outside parentheses in lower case, with a "(" for each outermost pair."""
        words, depth = list[str](), 0
        for token in self.tokens():
            if depth == 0:
                words.append(folded(token[0]))
            depth += (token[0] == "(") - (token[0] == ")")
        return words

    def _may_mention(self, names: Sequence[str]) -> bool:
        text = folded(self.sql)
        # The text may double a quote in a name.
        return any(name in text or not _QUOTES.isdisjoint(name) for name in names)


def pragma_setting(after: Sequence[str]) -> tuple[str, str]:
    """Return the name and value from words such as `main.name = value`."""
    names = [word for word in after if word not in ("=", "(", ")", "-", "+")]
    del names[: 2 if names[1:2] == ["."] else 0]
    return (*names, "", "")[0], (*names, "", "")[1]


@lru_cache(_MAX_CACHED_STATEMENTS)
def _cached(kind: Callable[[str], SqlStatement], sql: str) -> SqlStatement:
    return kind(sql)


def _keywords(tokens: Sequence[Token]) -> list[str]:
    """Return tokens in lower case. Quotes stay, so that a quoted name equals no keyword."""
    return [folded(token[0]) for token in tokens]


def _object_name(tokens: Sequence[Token]) -> str:
    """Return the name from tokens that begin like `if not exists main.name`, or ""."""
    words = _keywords(tokens)
    at = 3 if words[:2] == ["if", "not"] else 2 if words[:2] == ["if", "exists"] else 0
    at += 2 * (words[at + 1 : at + 2] == ["."])
    return _name(tokens[at]) if at < len(tokens) else ""


def _name(token: Token) -> str:
    return folded(unquoted(token))
