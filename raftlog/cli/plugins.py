"""The commands that other packages add to `raftlog`, such as `kv`."""

from importlib.metadata import EntryPoint, entry_points
from typing import Any

import click

from raftlog.cli.invocation import add_connection_flags
from raftlog.worker.origin import prefer_ours

PLUGINS = "raftlog.commands"
"""The entry-point group in which a package names a click command of its own."""


def plugins() -> dict[str, EntryPoint]:
    """All of them, by name; none is imported."""
    return {plugin.name: plugin for plugin in entry_points(group=PLUGINS)}


def plugin_command(name: str) -> click.Command | None:
    """Import one; None if there is none of this name."""
    if (plugin := plugins().get(name)) is None:
        return None
    try:
        prefer_ours(plugin.module)
        command: Any = plugin.load()
    except Exception as error:
        raise click.ClickException(
            f"the command {plugin.name!r} of {plugin.value} cannot be loaded: {error}"
        ) from error
    if not isinstance(command, click.Command):
        raise click.ClickException(f"{plugin.value} is no click command")
    add_connection_flags(command, calls_machine=True)
    return command
