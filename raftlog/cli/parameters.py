"""Types of parameters on the command line and in TOML files: addresses, paths, times and sizes."""

import math
import re
from pathlib import Path
from typing import Any

import click

from raftlog.server import Address, BadAddress

_SECONDS = {"ms": 0.001, "s": 1, "min": 60, "m": 60, "h": 3600, "d": 86400}
_TIME = re.compile(rf"\A(\d+(?:\.\d+)?) ?({'|'.join(_SECONDS)})\Z", re.IGNORECASE)
_BYTES = {"": 1, "b": 1, "kib": 1 << 10, "mib": 1 << 20, "gib": 1 << 30, "tib": 1 << 40}
_SIZE = re.compile(r"\A(\d+) ?([A-Za-z]*)\Z")
LARGEST = 1 << 62
"""Bytes or entries: more than any disk has."""


class AddressType(click.ParamType[Address]):
    """`host:port`."""

    name = "host:port"

    def convert(
        self, value: str | Address, param: click.Parameter | None, ctx: click.Context | None
    ) -> Address:
        """See click."""
        try:
            return value if isinstance(value, Address) else Address.parse(value)
        except BadAddress as error:
            self.fail(str(error), param, ctx)


class UserPath(click.Path):
    """A path whose `~` is the home directory, as in a shell; `./~` is a file of that name."""

    def __init__(self, **checks: bool) -> None:
        super().__init__(path_type=Path, **checks)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """See click."""
        text = str(value)
        if "\0" in text:
            self.fail(f"{text!r} is no path", param, ctx)
        if text.startswith("~"):
            try:
                value = Path(text).expanduser()
            except RuntimeError:
                self.fail(f"the home directory of {text!r} is unknown: write the whole path", param, ctx)
        return super().convert(value, param, ctx)


class Seconds(click.FloatRange):
    """A finite number of seconds within a range, or a number with a unit: `500ms`, `10min`, `6h`, `1d`.

    Click's own type accepts `nan` and `inf`.
    """

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """See click."""
        if isinstance(value, str) and (found := _TIME.match(value.strip())):
            value = float(found[1]) * _SECONDS[found[2].lower()]
        try:
            float(value)
        except ValueError:
            self.fail(f"{value!r} is no time: write seconds, or a number with ms, s, min, h or d", param, ctx)
        seconds: float = super().convert(value, param, ctx)
        if not math.isfinite(seconds):
            self.fail(f"{value} is no number of seconds.", param, ctx)
        return seconds


class SizeType(click.ParamType[int]):
    """Bytes: a number, or one with KiB, MiB, GiB or TiB."""

    name = "size"

    def __init__(self, least: int = 0) -> None:
        self._least = least

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """See click."""
        if isinstance(value, int):
            return value
        found = _SIZE.match(value.strip())
        unit = None if found is None else _BYTES.get(found[2].lower())
        if found is None or unit is None:
            self.fail(f"{value!r} is no size: write bytes, or a number with KiB, MiB, GiB or TiB", param, ctx)
        size = int(found[1]) * unit
        if size > LARGEST:
            self.fail(f"{value!r} is more than any disk has", param, ctx)
        if size < self._least:
            self.fail(f"{value!r} is too little", param, ctx)
        return size


class GroupWithDefault(click.Group):
    """A group with one command that need not be named: `raftlog backup ADDR --to FILE`."""

    def __init__(self, *args: Any, default: str, **settings: Any) -> None:
        super().__init__(*args, **settings)
        self._default = default

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Any other word is the first argument of that one."""
        return self.commands.get(cmd_name, self.commands[self._default])

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """See click."""
        named = bool(args) and (args[0] in self.commands or args[0] in ctx.help_option_names)
        return super().parse_args(ctx, args if named or not args else [self._default, *args])


ADDRESS = AddressType()
FILE = UserPath(dir_okay=False)
DIRECTORY = UserPath(file_okay=False)
EXISTING_DIRECTORY = UserPath(exists=True, file_okay=False)
TIMEOUT = Seconds(0, min_open=True)
