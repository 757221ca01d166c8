"""Stable names of the log events that programs react to. The text of an event may be reworded in any release."""

from enum import StrEnum


class LogEvent(StrEnum):
    """The value of a log event's field `kind`. Events that only people read have no such field.

    Example:
        def on_event(text: str, fields: Mapping[str, object]) -> None:
            if fields.get("kind") == LogEvent.DISK_FULL:
                page_the_operator(text)
    """

    ROLE_CHANGED = "role-changed"
    """A replica has a new `role`, `term` or `leader`."""
    JOINED = "joined"
    """A committed membership includes the joining node."""
    ADDRESSES_AGREED = "addresses-agreed"
    """The addresses of `raftlog readdress` are committed."""
    DISK_FULL = "disk-full"
    """The log cannot start another segment."""
    SNAPSHOT_NOT_WRITTEN = "snapshot-not-written"
    """A snapshot failed because a file could not be written."""
    APPLY_STOPPED = "apply-stopped"
    """The command at `index` and `ordinal` raised a local `error`, and the replica applies no later command."""
    STATES_DIFFER = "states-differ"
    """The state of another replica differs from this replica's."""
    FENCED = "fenced"
    """The replica's state differs from a majority's, and is hidden from clients."""
    REPLAY_DIFFERS = "replay-differs"
    """A replay does not reproduce what was acknowledged."""
    CHECK_SKIPPED = "check-skipped"
    """The `check` could not run."""
    OLD_FAULT = "old-fault"
    """A command fails during the replay of a log whose results were not recorded."""
    UNSEEN_FAULT = "unseen-fault"
    """Code without a caller, such as a timer's command or a migration, raised an exception at `index` and `ordinal`."""
    HANDLER_FAILED = "handler-failed"
    """A handler has failed at the event with this `key`, and will be retried."""

    def __repr__(self) -> str:
        return repr(self.value)
