"""Rewrites SQL text: replaces values and parameters, and extracts expressions and their names.

Commands of every feature level depend on the exact output, so the patterns here cannot follow `tokenizer`.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import groupby, pairwise

# An unterminated token runs to the end of the text, as in SQLite. This keeps tokenizing linear.
_COMMENT = r"--[^\n]*|/\*.*?(?:\*/|\Z)"
_NAME = r"\"[^\"]*(?:\"|\Z)|`[^`]*(?:`|\Z)|\[[^]]*(?:\]|\Z)"
_TEXT = r"'(?:[^']|'')*+(?:'|\Z)"

_TOKEN = re.compile(rf"(?P<comment>{_COMMENT})|{_NAME}|{_TEXT}|\w+|[^\s\w]", re.DOTALL)
_VALUE = re.compile(rf"({_COMMENT}|{_NAME})|[?:@$]\w*|(?:\b[xX])?{_TEXT}|\b\d[\w.]*", re.DOTALL)
_PLACEHOLDER = re.compile(rf"{_COMMENT}|{_NAME}|{_TEXT}|(\?\d*|[:@$][\w$]+)", re.DOTALL)


def normalise(statement: str) -> str:
    """Return the statement with `null` in place of its parameters and literals."""
    return _VALUE.sub(lambda match: match[1] or "null", statement)


def without_values(statement: str) -> str:
    """Return the statement with `?` in place of its parameters and literals, and without comments."""
    return _VALUE.sub(
        lambda match: "?" if match[1] is None else " " if match[1][0] in "-/" else match[1], statement
    )


def without_parameters(statement: str) -> str:
    """Return the statement with `null` in place of its parameters."""
    return _PLACEHOLDER.sub(lambda match: "null" if match[1] else match[0], statement)


def quoted(name: str, mark: str = '"') -> str:
    """Quote an SQL identifier, or a string literal if `mark` is `'`."""
    return mark + name.replace(mark, 2 * mark) + mark


def by_name[T](statement: str, values: Sequence[T]) -> tuple[str, Sequence[T] | dict[str, T]]:
    """Convert positional values for named placeholders into a dict, since Python rejects a sequence there.

    Return the statement, with its `?` numbered if necessary, and the values.
    """
    numbers = dict[str, int]()

    def numbered(match: re.Match[str]) -> str:
        last = max(numbers.values(), default=0)
        mark = f"?{last + 1}" if match[1] == "?" else match[1]
        if mark is not None:
            numbers.setdefault(mark, int(mark[1:]) if mark[0] == "?" else last + 1)
        return mark or match[0]

    text = _PLACEHOLDER.sub(numbered, statement)
    if all(mark[0] == "?" for mark in numbers) or len(values) != max(numbers.values()):
        return statement, values
    return text, {mark[1:]: values[number - 1] for mark, number in numbers.items()}


def calls(code: str, names: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the name and argument text of each call of the functions `names` in an expression."""
    tokens = list(coarse_tokens(code))
    for token, opening in pairwise(tokens):
        if opening[0] == "(" and (name := _unquoted(token[0])) in names:
            yield name, _parenthesized(code, tokens, opening)


def generated_expressions(table: str) -> str:
    """Return the expressions of the generated columns in a CREATE TABLE statement, joined by spaces."""
    tokens = list(coarse_tokens(table))
    return " ".join(
        _parenthesized(table, tokens, opening)
        for word, opening in pairwise(tokens)
        if opening[0] == "(" and word[0].lower() == "as"
    )


def returned_columns(tokens: Iterable[re.Match[str]]) -> tuple[str, list[str]] | None:
    """Return the table that a statement writes and the items of its RETURNING clause, or None without that clause.

    An item is the name of a column in lower case, `*`, or "" for any other expression.
    """
    # Keep the tokens outside of parentheses, and the parentheses that enclose them.
    words, depth = list[str](), 0
    for token in tokens:
        depth -= token[0] == ")"
        if depth == 0 and token[0] != ";":
            words.append(token[0].lower() if token[0].isascii() else token[0])  # SQLite folds only ASCII
        depth += token[0] == "("
    if "returning" not in words:
        return None
    match words[next((at for at, word in enumerate(words) if word in ("into", "update", "from")), 0) + 1 :]:
        case ["or", _, _, ".", table, *_] | ["or", _, table, *_] | [_, ".", table, *_] | [table, *_]:
            pass
        case _:
            return None
    items = groupby(words[words.index("returning") + 1 :], lambda word: word == ",")
    return table.strip('"`[]'), [_column_of(list(item)) for is_comma, item in items if not is_comma]


def _column_of(item: list[str]) -> str:
    """Return the column that an item such as `t.a as b` names, or "" if the item computes a value."""
    match item[2:] if item[1:2] == ["."] else item:
        case [_, "isnull" | "notnull"] | ["not", _]:
            return ""
        case [name] | [name, _] | [name, "as", _]:
            return _unquoted(name)
        case _:
            return ""


def qualify_columns(code: str, columns: Collection[str], row: str) -> str:
    """Qualify the column names in an expression with `row`, as in `new.price`."""
    tokens = list(coarse_tokens(code))
    called = {token.start() for token, after in pairwise(tokens) if after[0] == "("}
    return _TOKEN.sub(
        lambda token: (
            f"{row}.{token[0]}"
            if _unquoted(token[0]) in columns and token.start() not in called
            else token[0]
        ),
        code,
    )


def coarse_tokens(code: str, start: int = 0) -> Iterator[re.Match[str]]:
    """Yield the words, quoted texts and single other characters of SQL text, without comments."""
    return (token for token in _TOKEN.finditer(code, start) if token["comment"] is None)


def _parenthesized(code: str, tokens: list[re.Match[str]], opening: re.Match[str]) -> str:
    """Return the text between an opening parenthesis and the matching closing one."""
    depth = 0
    for token in tokens[tokens.index(opening) :]:
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if depth == 0:
            return code[opening.end() : token.start()]
    return code[opening.end() :]


def _unquoted(name: str) -> str:
    """Return an identifier in lower case and without quotes."""
    return name.strip('"`[]').lower()
