"""`Standing`: why a replica's state is of limited use, and the table of what each standing allows.

Several standings can hold at once, as in a fenced replica that restores a snapshot. The replica may then do only what
all of them allow. A state without any is *current*, and may do everything.

A single value would hide all standings but the first. They are derived at each question, because the state machine's
thread changes some of the facts.
"""

from enum import Enum, auto
from functools import cache
from itertools import compress
from typing import Final, NamedTuple


class Standing(Enum):
    """A condition of a replica's state. `ReplicaState` decides which conditions hold."""

    FENCED = auto()
    """The state **is** wrong, because a quorum has another digest. Ends when a peer's snapshot has proved right."""
    DISPUTED = auto()
    """The state differs from the leader's, and either may be right. Ends when the digests match, or the node leads."""
    STANDBY = auto()
    """The node's code is not in force. Ends with a switch to that code (`raftlog.deploy`)."""
    HALTED = auto()
    """The replay differs from what was acknowledged. Ends when an operator accepts that, or with a peer's snapshot."""
    STOPPED = auto()
    """Applying has failed, for example on an unreadable entry. Ends when a retry or a rebuild succeeds."""
    RESTORING = auto()
    """A snapshot is about to replace the state."""
    TAKING_OVER = auto()
    """The state comes from other code. Ends when the switch to the node's own code is applied."""
    REPLAYING = auto()
    """The state is older than one that this node has served."""
    UNVERIFIED = auto()
    """The replica is new, or has other surroundings than its leader. Ends at the log's next digests."""
    QUARANTINED = auto()
    """The state **may** be wrong, after a failure that other replicas may not share. Ends when a quorum agrees."""
    OLD_FAULT = auto()
    """A command of an earlier release faults, and may have worked there. Ends when an operator accepts that."""
    OTHER_HASH_SEED = auto()
    """The state is right, but the next entry needs the cluster's hash seed. Ends when the node restarts by itself."""
    OLD_LEVEL = auto()
    """The state has the feature level of an old release, or no snapshot since. Ends when `LevelGate` opens."""


class Permissions(NamedTuple):
    """What a replica may do with its state."""

    take_calls: bool
    """Check calls with the node's class, and keep their clients instead of sending them to the leader."""
    validate: bool
    """Rely on the node's class to be the one that will run new commands."""
    apply: bool
    """Go on applying entries by itself. A replica that may not gives up leading."""
    lead: bool
    """Append commands as the leader."""
    inspect: bool
    """Read the state for the node's own purposes: the state is whole and recent, although it may be wrong."""
    end_reads: bool
    """Stop waiting for read indexes. The queries then run, or learn why they cannot."""
    query: bool
    run_timers: bool
    """Fire timers, and expire sessions."""
    save: bool
    """Capture the state for a snapshot, a checkpoint or an export."""
    compact: bool
    """Keep what was saved as the node's own snapshot, which replaces its log. Otherwise there are only exports."""
    share: bool
    """Hand out snapshots, and the results of commands."""
    serve_events: bool
    attest: bool
    """Take a digest or a copy of the state, to pass it on after `Quarantine.confirmation`."""
    vouch: bool
    """Pass on what comes from the state without waiting for a quorum. Constant faults may deny this for ever."""


_ALLOWED: Final = {
    Standing.FENCED: "take_calls validate apply inspect end_reads compact",
    Standing.DISPUTED: (  # this lasts as long as a voter is away, so the log must still be compacted
        "take_calls validate apply inspect end_reads save compact"
    ),
    Standing.STANDBY: "apply compact share serve_events attest vouch",
    Standing.HALTED: "take_calls validate compact share",
    Standing.STOPPED: "take_calls validate compact share serve_events attest vouch",
    Standing.RESTORING: "take_calls validate apply lead compact share serve_events attest vouch",
    Standing.TAKING_OVER: "take_calls apply compact share serve_events attest vouch",
    Standing.REPLAYING: "take_calls validate apply lead compact share serve_events attest vouch",
    Standing.UNVERIFIED: "take_calls validate apply inspect compact share",
    Standing.QUARANTINED: (  # `Quarantine` withholds the results, events and snapshots
        "take_calls validate apply lead inspect end_reads query run_timers save compact share serve_events attest"
    ),
    Standing.OLD_FAULT: (
        "take_calls validate apply lead inspect end_reads query run_timers save share serve_events attest vouch"
    ),
    Standing.OTHER_HASH_SEED: "take_calls validate save compact share serve_events attest vouch",
    Standing.OLD_LEVEL: "take_calls validate apply inspect end_reads save compact share attest vouch",
}


@cache
def standings_of(*holds: bool) -> tuple[frozenset[Standing], Permissions]:
    """Return the standings that hold, given one flag for each in their order, and what all of those allow."""
    assert len(holds) == len(Standing), "`ReplicaState` decides each standing"
    standings = frozenset(compress(Standing, holds))
    rows = [_ALLOWED[standing].split() for standing in standings]
    return standings, Permissions(*(all(name in row for row in rows) for name in Permissions._fields))
