"""Parses Python source in any thread."""

import ast
from contextlib import suppress

_RETRIES = 20


def parse_source(source: str | bytes, file: str = "<unknown>") -> ast.Module:
    """Return what `ast.parse` does.

    Some builds of Python 3.11 raise SystemError if the parses of two threads overlap. A lock would not cover other
    code, such as `traceback`, and could be held during a fork, so the parse is repeated instead.
    """
    for _ in range(_RETRIES):
        with suppress(SystemError):
            return ast.parse(source, file)
    return ast.parse(source, file)
