"""Click parameter types for the command line and TOML files: addresses, paths, durations and sizes."""

import math
import re
from pathlib import Path
from typing import Any

import click

from raftlog.server import Address, BadAddress
from raftlog.util.units import parse_duration, parse_size

MAX_SIZE = 1 << 62
"""The upper limit for sizes and entry counts, far beyond the capacity of any disk."""


class AddressType(click.ParamType[Address]):
    """A `host:port` parameter, converted to an `Address`."""

    name = "host:port"

    def convert(
        self, value: str | Address, param: click.Parameter | None, ctx: click.Context | None
    ) -> Address:
        try:
            return value if isinstance(value, Address) else Address.parse(value)
        except BadAddress as error:
            self.fail(str(error), param, ctx)


class UserPath(click.Path):
    """A path parameter that expands a leading `~` as a shell does. Write `./~` for a file of that name."""

    def __init__(self, **checks: bool) -> None:
        super().__init__(path_type=Path, **checks)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        text = str(value)
        if "\0" in text:
            self.fail(f"{text!r} is not a valid path", param, ctx)
        if text.startswith("~"):
            try:
                value = Path(text).expanduser()
            except RuntimeError:
                self.fail(f"the home directory of {text!r} is unknown: write the whole path", param, ctx)
        return super().convert(value, param, ctx)


class Seconds(click.FloatRange):
    """A duration within a range, converted to seconds: `500ms`, `1h30m`, or a bare number of seconds."""

    name = "duration"

    def __init__(
        self,
        min: float | None = None,
        max: float | None = None,
        min_open: bool = False,
        max_open: bool = False,
        clamp: bool = False,
        *,
        allow_inf: bool = False,
        destructive: bool = False,
    ) -> None:
        """Set the allowed range in seconds, with the positional arguments of `click.FloatRange`.

        Args:
            allow_inf: accept `inf` for no limit.
            destructive: reject the ambiguous `6M` (minutes or months), for flags where too short a duration loses
                data. Otherwise `6M` means minutes and prints a warning.
        """
        super().__init__(min, max, min_open, max_open, clamp)
        self._allow_inf = allow_inf
        self._destructive = destructive

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        text = str(value)
        if not self._destructive and (match := re.fullmatch(r"([\d.]+) ?M", text.strip())):
            text = f"{match[1]}min"
            click.echo(
                f"warning: {value} is read as minutes: write {text}, or {match[1]}mo for months", err=True
            )
        try:
            seconds = parse_duration(text)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if math.isinf(seconds) and not self._allow_inf:
            self.fail(f"{value!r} is not a finite duration", param, ctx)
        return float(super().convert(seconds, param, ctx))


class WholeDuration(click.IntRange):
    """A duration within a range, converted to a whole number of `unit`.

    A bare number counts that unit too, except that milliseconds must be written.
    """

    name = "duration"

    def __init__(self, unit: str, min: int, max: int | None = None) -> None:
        super().__init__(min, max)
        self._unit = unit

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if self._unit == "milliseconds" and _lacks_unit(str(value)):
            self.fail(
                f"{value} has no unit: write {value}ms for milliseconds, or {value}s for seconds", param, ctx
            )
        try:
            count = parse_duration(str(value), unit=self._unit) / parse_duration("1", unit=self._unit)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if math.isinf(count) or not math.isclose(count, round(count)):
            self.fail(f"{value!r} is not a whole number of {self._unit}", param, ctx)
        return int(super().convert(round(count), param, ctx))


class SizeType(click.ParamType[int]):
    """A size, converted to bytes: `64MiB`, `1.5GB`, or a bare number of bytes."""

    name = "size"

    def __init__(self, min_size: int = 0) -> None:
        self._min_size = min_size

    def convert(self, value: str | int, param: click.Parameter | None, ctx: click.Context | None) -> int:
        try:
            size = parse_size(str(value))
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if size > MAX_SIZE:
            self.fail(f"{value!r} is more than any disk has", param, ctx)
        if size < self._min_size:
            self.fail(f"{value!r} is too small", param, ctx)
        return size


class RetentionLimit(click.ParamType[Any]):
    """A duration or size beyond which stored data is dropped, and which therefore needs a unit.

    Example:
        @click.option("--age", type=RetentionLimit(Seconds(1, destructive=True)))
    """

    def __init__(self, parser: click.ParamType[Any]) -> None:
        self.name = parser.name
        self._parser = parser

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if _lacks_unit(value):
            self.fail(f"{value} decides which data is dropped: write a unit", param, ctx)
        return self._parser.convert(value, param, ctx)


def _lacks_unit(value: object) -> bool:
    """Return whether a user has typed a bare number whose unit matters, unlike that of 0 or `inf`."""
    try:
        return isinstance(value, str) and 0 < float(value) < math.inf
    except ValueError:
        return False


class GroupWithDefault(click.Group):
    """A click group with a default subcommand, so that `raftlog backup ADDR` means `raftlog backup take ADDR`."""

    def __init__(self, *args: Any, default: str, **settings: Any) -> None:
        super().__init__(*args, **settings)
        self._default = default

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return the subcommand with this name, or the default subcommand for any other word."""
        return self.commands.get(cmd_name, self.commands[self._default])

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        named = bool(args) and (args[0] in self.commands or args[0] in ctx.help_option_names)
        return super().parse_args(
            ctx, args if named or (not args and self.no_args_is_help) else [self._default, *args]
        )


ADDRESS = AddressType()
FILE = UserPath(dir_okay=False)
DIRECTORY = UserPath(file_okay=False)
EXISTING_DIRECTORY = UserPath(exists=True, file_okay=False)
TIMEOUT = Seconds(0, min_open=True)
ELECTION_TIMEOUT = WholeDuration("milliseconds", 10, 600_000)
HEARTBEAT = WholeDuration("milliseconds", 1, 200_000)
