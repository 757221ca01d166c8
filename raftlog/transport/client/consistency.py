"""The consistency levels that a client can choose for reads (`raftlog docs guarantees#read-consistency`)."""

from enum import IntEnum
from typing import ClassVar

import msgspec

from raftlog.util.units import Duration, parse_duration, to_seconds


class LevelKind(IntEnum):
    """The kind of a consistency level. The values are sent in `Query.level`."""

    LINEARIZABLE = 0
    LOCAL = 1
    LEASE = 2
    AT_LEAST = 3
    BOUNDED = 4


class Level(msgspec.Struct, frozen=True):
    """The consistency level of a read, which says how stale the result may be.

    The text forms are `linearizable`, `lease`, `at-least:1207`, `bounded:500ms`, `own-writes` and `local`.

    A linearizable read through `Client` or `BlockingClient` usually takes one round trip, without clocks or settings:
    the client asks followers, its witnesses, to confirm the leader while the query runs. Reads take two round trips
    over HTTP, with `follow=False`, and in a program that reads only a few times.

    At `LEASE`, followers promise not to vote for one election timeout after each heartbeat, even if the leader
    crashes. The leader asks for these promises from its first lease read until ten election timeouts after its last.
    Without them, it makes a linearizable read. Jumps of the wall clock and an ordinary suspend do no harm.

    At `OWN_WRITES` and `at_least`, a node that lags waits until it has caught up. After one election timeout, the
    client tries another node.

    Example:
        await client.at(Level.LOCAL).call(Counter.read)
        await client.at(Level.bounded(timedelta(seconds=1))).call(Counter.read)
    """

    promise: LevelKind
    bound: int | None = 0
    """A log index for `AT_LEAST`, or microseconds for `BOUNDED`. If None, the client fills in its latest index."""

    LINEARIZABLE: ClassVar[Level]
    """The read reflects every command that completed before the query was sent. Does not depend on clocks."""
    LEASE: ClassVar[Level]
    """The read is linearizable if clocks run at about the same speed, and usually needs no round trip to a quorum."""
    OWN_WRITES: ClassVar[Level]
    """The read reflects this client's own writes and everything that this client has read before."""
    LOCAL: ClassVar[Level]
    """The read reflects whatever the queried node has applied, which may be arbitrarily stale."""

    @staticmethod
    def at_least(index: int) -> Level:
        """Return a level whose reads reflect the log at least up to `index`.

        Example:
            await reader.at(Level.at_least(writer.reflected)).call(Counter.read)
        """
        if not 0 <= index < 1 << 64:
            raise ValueError(f"{index} is not a valid log index")
        return Level(LevelKind.AT_LEAST, index)

    @staticmethod
    def bounded(seconds: Duration) -> Level:
        """Return a level that allows reads to be stale by up to this duration.

        A read reflects every command that completed longer than that before the query arrived. The node contacts the
        leader only when its last confirmation is older, and rejects the query if no majority is reachable then.
        """
        seconds = to_seconds(seconds)
        if not 0 <= seconds < 1e9:
            raise ValueError(f"{seconds} s is not a valid staleness bound: give 0 or more, and less than 1e9")
        return Level(LevelKind.BOUNDED, round(seconds * 1_000_000))

    @staticmethod
    def parse(text: str) -> Level:
        """Parse the text form of a level, such as `bounded:500ms`.

        Raises:
            ValueError: the text is not a valid level. The message lists the valid forms.
        """
        name, _, bound = text.partition(":")
        try:
            match name, bound:
                case "at-least", bound if bound:
                    return Level.at_least(int(bound))
                case "bounded", bound if bound:
                    return Level.bounded(parse_duration(bound))
                case _, "":
                    return _NAMED[name]
                case _:
                    pass
        except KeyError, ValueError:
            pass
        raise ValueError(
            f"there is no level {text!r}: write {', '.join(_NAMED)}, at-least:INDEX or bounded:SECONDS"
        )

    def __str__(self) -> str:
        named = next((name for name, level in _NAMED.items() if level == self), None)
        if named is not None:
            return named
        bound = self.bound or 0
        return f"at-least:{bound}" if self.promise is LevelKind.AT_LEAST else f"bounded:{bound / 1e6:g}"


Level.LINEARIZABLE = Level(LevelKind.LINEARIZABLE)
Level.LEASE = Level(LevelKind.LEASE)
Level.OWN_WRITES = Level(LevelKind.AT_LEAST, None)
Level.LOCAL = Level(LevelKind.LOCAL)
_NAMED = {
    "linearizable": Level.LINEARIZABLE,
    "lease": Level.LEASE,
    "own-writes": Level.OWN_WRITES,
    "local": Level.LOCAL,
}
