"""Discovery and loading of plugins: the subcommands that other packages add to `raftlog`, such as `kv`."""

from pkgutil import resolve_name
from typing import Any

import click

from raftlog.add_ons import offered

ENTRY_POINT_GROUP = "raftlog.commands"
"""The entry-point group in which a package registers its click commands."""

_BUNDLED_PLUGINS = {
    "fault": "jepsen_like.cli.fault:fault",
    "kv": "statemachines.kv.cli:kv",
    "lock": "statemachines.held.cli:lock",
    "sql": "statemachines.sql.cli:sql",
    "topics": "statemachines.topics.cli:topics",
}
"""The plugins that ship with raftlog. Scanning entry points would take a tenth of the run time of `kv get`."""


def add_on_commands(prefix: str) -> dict[str, str]:
    """Return the `module:attribute` of each add-on's command whose words begin with `prefix`."""
    offers = (item for commands in offered("COMMANDS") for item in commands.items())
    return {words: place for words, place in offers if words.startswith(prefix)}


def plugins() -> dict[str, str]:
    """Return the `module:attribute` of every plugin by command name, without importing any plugin."""
    from importlib.metadata import entry_points

    return {
        entry_point.name: f"{entry_point.module}:{entry_point.attr or ''}"
        for entry_point in entry_points(group=ENTRY_POINT_GROUP)
    } | _BUNDLED_PLUGINS


def plugin_command(name: str) -> click.Command | None:
    """Import the plugin command with this name and add the shared flags to it. Return None if none exists."""
    from raftlog.cli.invocation import Invocation, add_connection_flags
    from raftlog.util.worker.machine_import import import_bundled

    if (plugin := _BUNDLED_PLUGINS.get(name) or plugins().get(name)) is None:
        return None
    try:
        import_bundled(plugin.partition(":")[0])
        command: Any = resolve_name(plugin)
    except KeyboardInterrupt:
        Invocation.die_of_sigint()  # otherwise a shell loop would start its next `raftlog lock`
        raise
    except Exception as error:
        raise click.ClickException(f"the command {name!r} of {plugin} cannot be loaded: {error}") from error
    if not isinstance(command, click.Command):
        raise click.ClickException(f"{plugin} is not a click command")
    add_connection_flags(command, calls_machine=True)
    return command
