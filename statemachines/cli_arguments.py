"""Argument parsing, flags and output shared by `raftlog kv`, `raftlog sql` and `raftlog topics`."""

import math
import re
from collections.abc import Callable, Sequence

import click

from raftlog import Level

_UNKNOWN_FLAG = re.compile(r"--[a-z][a-z-]*(=.*)?", re.DOTALL)
"""Matches a word that looks like a long flag, so that a mistyped flag is not taken for text."""
_HAS_SEPARATOR = "statemachines.has_separator"
"""The key in `click.Context.meta` that is set if the command line has `--`."""


class ParsedType[T](click.ParamType[T]):
    """A click parameter type that calls a parse function and reports its `ValueError` as a usage error."""

    def __init__(self, name: str, parse: Callable[[str], T]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: str | T, param: click.Parameter | None, ctx: click.Context | None) -> T:
        try:
            return self._parse(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(str(error), param, ctx)


class TextCommand(click.Command):
    """A click command whose arguments may begin with a hyphen, like `-5`. After `--`, every word is an argument.

    An unknown `--word` counts as an argument only if the command sets click's `ignore_unknown_options`. Set that
    only where an extra argument is an error; otherwise a mistyped flag would silently become text.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Reorder the words as flags, `--`, arguments, and let click parse the result."""
        flags, texts, rest = list[str](), list[str](), iter(args)
        params = {
            name: param for param in self.get_params(ctx) for name in (*param.opts, *param.secondary_opts)
        }
        for word in rest:
            flag = params.get(word.partition("=")[0] if word.startswith("--") else word)
            if word == "--":
                texts.extend(rest)
                ctx.meta[_HAS_SEPARATOR] = True
            elif isinstance(flag, click.Option):
                flags.append(word)
                if not flag.is_flag and "=" not in word:
                    if (value := next(rest, None)) is None:
                        return super().parse_args(ctx, [word])  # click reports the missing value
                    flags.append(value)
            elif _UNKNOWN_FLAG.fullmatch(word) and not ctx.ignore_unknown_options:
                flags.append(word)
            else:
                texts.append(word)
        return super().parse_args(ctx, [*flags, "--", *texts])


def has_separator() -> bool:
    """Return whether the command line of the running `TextCommand` has `--`."""
    return bool(click.get_current_context().meta.get(_HAS_SEPARATOR))


def encoded(text: str) -> bytes:
    """Return a command-line argument as the exact bytes that the shell passed."""
    return text.encode("utf-8", "surrogateescape")


def checked_key(text: str) -> str:
    """Return `text` if it is valid UTF-8. Keys must be text, whereas values may be any bytes."""
    try:
        text.encode()
    except UnicodeEncodeError as error:
        raise ValueError(f"keys are text, and {encoded(text)!r} is not UTF-8") from error
    return text


def milliseconds(seconds: float) -> int:
    """Convert a TTL to milliseconds, rounding up so that a key never expires early."""
    return math.ceil(round(seconds * 1000, 3))


def table_lines(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return one line per row, with the cells in left-aligned columns."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


KEY = ParsedType("text", checked_key)
level_option = click.option(
    "--level",
    type=ParsedType("level", Level.parse),
    default=Level.LINEARIZABLE,
    help="Read consistency: linearizable (the default), lease, at-least:INDEX, bounded:SECONDS or local.",
)
