"""Emulates `pragma case_sensitive_like` by rewriting each `LIKE` to a `GLOB`, which has the same precedence.

A node must never run that pragma, not even to turn it off. SQLite would treat `LIKE` as non-deterministic on that
connection from then on, and reject partial indexes that the other replicas accept.

The node's function `raftlog_glob` translates the pattern, which may be any expression.
"""

import re
import sqlite3
from functools import lru_cache

from raftlog.extend import SqlStatement

_SIGNS = ("+", "-", "~")
_TIGHTER_OPERATORS = frozenset(
    (".", "collate", "||", "->", "->>", "*", "/", "%", "+", "-", "&", "|", "<<", ">>", "<", "<=", ">", ">=", "over")
)  # fmt: skip
"""The tokens that continue the right operand of `LIKE`."""
_BEFORE_OPERAND = _TIGHTER_OPERATORS | {
    "(", ",", "=", "<>", "~", "all", "and", "as", "between", "by", "case", "distinct", "else", "escape", "from",
    "having", "in", "into", "is", "join", "limit", "on", "or", "returning", "select", "set", "then", "update", "when",
    "where", "==", "!=",
}  # fmt: skip
"""The tokens after which `like` is a name, and not the operator."""
_BEFORE_NAME = _BEFORE_OPERAND | {"not", "like", "glob", "regexp"}
_AFTER_ALIAS = frozenset(
    ("", ";", ",", ")", "as", "from", "group", "join", "limit", "on", "order", "set", "where")
)
_REPLACEMENT = re.compile(r"/\*raftlog:(\w*)\*/(?:glob raftlog_glob\(cast\(|as text\), cast\(|as text\)\))")


@lru_cache(2000)
def replace_like(sql: str) -> str:
    """Return a statement in which every `LIKE` operator is case-sensitive. Placeholders keep their order.

    Raises:
        sqlite3.NotSupportedError: the statement calls `like()` as a function, or a pattern starts with `not`.
    """
    if "like" not in sql.lower():
        return sql
    tokens = list(SqlStatement(sql).tokens())
    words = [*(token[0].lower() for token in tokens), ""]
    for at, word in enumerate(words[:-1]):  # some keywords are also valid names
        if words[at - 1] == "." or (word == "by" and words[at - 1] not in ("group", "order", "partition")):
            words[at] = f'"{word}"'
    edits = list[tuple[int, int, str]]()
    operand_starts = set[int]()
    for at, word in enumerate(words):
        if word != "like" or words[at + 1] in _AFTER_ALIAS:
            continue
        previous = next((words[before] for before in reversed(range(at)) if words[before] != "not"), "")
        if previous in _BEFORE_OPERAND - {"over"} or at in operand_starts:
            if words[at + 1] == "(" and previous != "into":
                raise sqlite3.NotSupportedError(
                    "with case_sensitive_like, write `x LIKE y` instead of like(y, x)"
                )
            continue
        operand_starts.add(at + 1)
        edits.append((*tokens[at].span(), "glob raftlog_glob(cast("))
        end = _operand_end(words, at + 1)
        if words[end] == "escape":
            edits.append((*tokens[end].span(), "as text), cast("))
            end = _operand_end(words, end + 1)
        edits.append((tokens[end - 1].end(), tokens[end - 1].end(), "as text))"))
    for start, end, text in sorted(edits, reverse=True):
        sql = f"{sql[:start]}/*raftlog:{sql[start:end]}*/{text}{sql[end:]}"
    return sql


def restore_like(column: str) -> str:
    """Return the name that a result column would have had without `replace_like`."""
    return _REPLACEMENT.sub(r"\1", column)


def _operand_end(words: list[str], at: int) -> int:
    """Return the position after the operand of `LIKE` or `ESCAPE` that starts at `at`. `words` ends with ""."""
    while True:
        while words[at] in _SIGNS:
            at += 1
        if words[at] == "not":
            raise sqlite3.NotSupportedError(
                "with case_sensitive_like, put the pattern of LIKE in parentheses"
            )
        at = _group_end(words, at)
        while words[at] == "(" or words[at : at + 2] == ["filter", "("]:
            at = _group_end(words, at)
        if words[at] not in _TIGHTER_OPERATORS:
            return at
        at += 1


def _group_end(words: list[str], at: int) -> int:
    """Return the position after one token, or after the parentheses or the `CASE` that start at `at`."""
    closers = list[str]()
    while word := words[at]:
        if word in ("(", "case"):
            closers.append(")" if word == "(" else "end")
        elif closers[-1:] == [word] and (word == ")" or words[at - 1] not in _BEFORE_NAME):
            closers.pop()  # elsewhere, `end` is the name of a column
        at += 1
        if not closers:
            break
    return at
