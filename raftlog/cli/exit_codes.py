"""The exit codes of the `raftlog` command, and the mapping from exceptions to exit codes."""

from collections.abc import Mapping
from enum import IntEnum

import click

from raftlog.util.picklable_error import Portable


class Exit(IntEnum):
    """The exit codes of `raftlog`. They are stable, so scripts may rely on them."""

    OK = 0
    """The command succeeded."""
    FAILED = 1
    """The command definitely failed (rejected, not found, mismatch, could not start). Retrying is safe."""
    USAGE = 2
    """The command line or a TOML file is invalid. Nothing was attempted."""
    UNKNOWN = 3
    """The response was lost or a wait expired, so the operation may or may not have taken effect."""
    UNREACHABLE = 4
    """No node that could serve the request responded. Nothing was changed."""
    DAMAGED = 5
    """Durable data in a log, backup or archive is missing or corrupt."""
    DISK_FAILED = 6
    """The node stopped because its disk failed."""
    REMOVED = 7
    """The node was removed from its cluster, so restarting the node will not help."""
    INTERRUPTED = 130
    """The command was interrupted by Ctrl-C."""


class CommandFailed(Portable, Exception):
    """A CLI command failed. The message is one sentence for standard error, and `code` is the exit code."""

    def __init__(
        self, sentence: str, code: Exit = Exit.FAILED, *, partial_results: Mapping[str, object] | None = None
    ) -> None:
        super().__init__(sentence)
        self.code = code
        self.partial_results = partial_results or {}
        """Partial results, which `--json` prints in the same document as the error."""


def exit_code_of(error: Exception) -> int:
    """Return the exit code for an exception that ended a command."""
    if isinstance(error, CommandFailed):
        return error.code
    if isinstance(error, click.ClickException):
        return error.exit_code
    # Imported lazily: these imports would take a tenth of the run time of `raftlog kv get`.
    from raftlog.admin import Unreachable
    from raftlog.admin.bootstrap import HalfInitialised
    from raftlog.admin.members import ChangeUnknown, Unled
    from raftlog.machine.call_errors import CallUnknown
    from raftlog.storage.errors import DataDamaged

    match error:
        case Unreachable() | Unled():
            return Exit.UNREACHABLE
        case CallUnknown() | HalfInitialised() | ChangeUnknown():
            return Exit.UNKNOWN
        case DataDamaged():
            return Exit.DAMAGED
        case _:
            return Exit.FAILED
