"""Splits SQL text into tokens and statements, by the rules of SQLite's `tokenize.c` and `complete.c`.

Commands depend on these rules, so a change needs a feature level.
"""

import re
from collections.abc import Iterator
from itertools import islice
from typing import TypeAlias

Token: TypeAlias = re.Match[str]
"""`token[0]` is the text. `token.lastgroup` is `word`, `quoted`, `literal`, `parameter`, `unclosed` or `operator`."""

# All characters beyond ASCII are letters. Negated sets say so, and compile much faster than ranges up to U+10FFFF.
_LETTER = r"[^\x00-@\[-^`{-\x7f]"
_NAME_PART = r"[^\x00-#%-/:-@\[-^`{-\x7f]"
_COMMENT = r"--[^\n]*|/\*.*?(?:\*/|\Z)"
_QUOTED = r"""(?:'[^']*')+|(?:"[^"]*")+|(?:`[^`]*`)+|\[[^]]*\]"""
_UNCLOSED = r"""['"`\[].*"""
_TOKEN = re.compile(
    rf"""
    [ \t\n\f\r]\s* | \ufeff | {_COMMENT}
    | (?P<literal>[xX]'[^']*' | (?:\d[\d_]*\.?|\.\d)[\d_]*(?:[eE][+-]?\d)?{_NAME_PART}*)
    | (?P<word>{_LETTER}{_NAME_PART}*)
    | (?P<quoted>{_QUOTED})
    | (?P<unclosed>{_UNCLOSED})
    | (?P<parameter>\?\d* | [:@$\#](?:{_NAME_PART}|::)+(?:\([^\s)]*\)?)?)
    | (?P<operator>\|\| | ->>? | <[<=>] | >[>=] | [=!]= | .)
    """,
    re.VERBOSE | re.DOTALL | re.ASCII,
)
# These patterns find single characters without visiting every token in Python.
_SEMICOLON, _PARENTHESIS = (
    re.compile(rf"""(?=[-/'"`\[{marks}])(?:([{marks}])|{_COMMENT}|{_QUOTED}|{_UNCLOSED})""", re.DOTALL)
    for marks in (";", "()")
)
_BEFORE_TRIGGER = frozenset(("explain", "query", "plan", "create", "temp", "temporary"))


def tokens(sql: str, start: int = 0) -> Iterator[Token]:
    """Yield the tokens from offset `start` on, without whitespace and comments."""
    return (token for token in _TOKEN.finditer(sql, start) if token.lastgroup)


def folded(text: str) -> str:
    """Return text with its ASCII letters in lower case. SQLite folds no other letters."""
    if text.isascii():
        return text.lower()
    return text.encode(errors="surrogatepass").lower().decode(errors="surrogatepass")


def unquoted(token: Token) -> str:
    """Return the name or the string that a token stands for."""
    text = token[0]
    return text[1:-1].replace(2 * text[-1], text[-1]) if token.lastgroup == "quoted" else text


def first_token(sql: str, start: int = 0) -> Token | None:
    """Return the token after the whitespace, comments and semicolons at offset `start`, if there is one."""
    while (token := _TOKEN.match(sql, start)) and (not token.lastgroup or token[0] == ";"):
        start = token.end()
    return token


def group_ends(sql: str) -> Iterator[int]:
    """Yield the offset after each outermost pair of parentheses."""
    depth = 0
    for mark in _PARENTHESIS.finditer(sql):
        if mark[1]:
            depth += 1 if mark[1] == "(" else -1
            if depth == 0:
                yield mark.end()


def spans(script: str, begin: int = 0) -> Iterator[tuple[int, int]]:
    """Yield the start and end offset of each statement. `begin` must lie between two statements."""
    while first := first_token(script, begin):
        begin = _statement_end(script, first.start())
        yield first.start(), begin


def statements(script: str) -> Iterator[str]:
    """Split a script into its statements, without the comments before them."""
    return (script[start:end] for start, end in spans(script))


def _statement_end(script: str, start: int) -> int:
    is_trigger = _is_trigger(script, start)
    for mark in _SEMICOLON.finditer(script, start):
        if not mark[1]:
            continue
        if not is_trigger:
            return mark.end()
        following = list(islice(tokens(script, mark.end()), 2))
        if [folded(token[0]) for token in following] == ["end", ";"]:
            return following[1].end()
    return len(script)


def _is_trigger(script: str, start: int) -> bool:
    creates = False
    for token in tokens(script, start):
        if (word := folded(token[0])) not in _BEFORE_TRIGGER:
            return creates and word == "trigger"
        creates |= word == "create"
    return False
