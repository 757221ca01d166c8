"""Reads a command's flags from a TOML table, for `serve --config` and for `[tool.raftlog]`."""

import difflib

import click


def options_by_setting(command: click.Command) -> dict[str, click.Option]:
    """Return a command's flags by the names that they have as settings."""
    options = (parameter for parameter in command.params if isinstance(parameter, click.Option))
    return {
        flag.removeprefix("--"): option
        for option in options
        for flag in option.opts
        if flag.startswith("--") and flag not in ("--config", "--help")
    }


def convert_setting(
    source: str, key: str, value: object, flags: dict[str, click.Option]
) -> tuple[str, str | bool | list[str]]:
    """Convert one TOML setting to a click parameter name and the value as it would appear on the command line."""
    if isinstance(value, dict):
        raise click.UsageError(f"{source} has a section [{key}]: put all settings at the top level")
    if key not in flags:
        near = difflib.get_close_matches(key, flags, 1)
        hint = f"did you mean {near[0]!r}?" if near else f"valid settings: {', '.join(sorted(flags))}"
        raise click.UsageError(f"{source} has the unknown setting {key!r}; {hint}")
    flag = flags[key]
    name = flag.name
    assert name is not None, f"--{key} is an option, and options have names"
    if flag.is_flag:
        if not isinstance(value, bool):
            raise click.UsageError(f"{source}: {key} is true or false, not {value!r}")
        return name, value
    if flag.multiple:
        return name, [
            _setting_text(source, key, item) for item in (value if isinstance(value, list) else [value])
        ]
    return name, _setting_text(source, key, value)


def _setting_text(source: str, key: str, value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise click.UsageError(f"{source}: {key} takes one string or number, not {value!r}")
    return str(value)
