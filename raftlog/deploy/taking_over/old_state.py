"""`OldState`: a group's state under earlier code, driven by messages.

A node whose own code is not in force keeps the state in a helper process, which has imported the earlier code. The
messages let the same class run there, in the simulator, and in the tools that read archives and data directories.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import msgspec

from raftlog.core.deployment import MARK, Code, Deployment, Marked
from raftlog.core.entry import CommandId, Entry, EntryKind
from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId, Index
from raftlog.core.versions import Versions
from raftlog.deploy.taking_over.takeover import StateLost, Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import OldCodeUnusable, OtherCode, OtherHashSeed, ReplayDiffers
from raftlog.machine.applying.group_state import RestoredState, StateView
from raftlog.machine.applying.state_parts import AttributeDigest, digest_attributes, digest_for_mark
from raftlog.machine.event import Emitted
from raftlog.machine.result import Result
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_kinds import discard_machine
from raftlog.machine.state_machine import StateMachine


class Setup(msgspec.Struct, frozen=True):
    """What an `OldState` needs besides its class. `Applier` explains the fields."""

    group: GroupId
    code: Code | None
    """The code that the class is; None to run the entries of any code, because no better class exists."""
    versions: Versions
    skipped: tuple[CommandId, ...] = ()
    checks_digests_after: Index = 0
    folder: str = ""
    hash_seed: int | None = None


class Replayed(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The outcome of one entry."""

    results: Sequence[Result]
    digest: int
    emitted: Sequence[Emitted]
    emitted_size: int
    state: AttributeDigest | None
    may_have_diverged: bool = False
    """Whether a command has failed for a reason that other hosts may not have."""


class Progress(msgspec.Struct, frozen=True):
    """The outcome of a prefix of some entries."""

    replayed: Sequence[Replayed]
    deployment: Deployment | None
    marked: Marked | None
    groups: GroupList | None = None
    """The group list, if these entries have changed it."""
    next_code: Code | None = None
    """The other code of the entry that follows, if that has ended the prefix."""
    difference: str = ""
    """How the state contradicts the digests in the entry that follows, if that has ended the prefix."""
    needed_hash_seed: int = 0
    """The other hash seed of the entry that follows, if that has ended the prefix."""


class OldState:
    """Applies one group's entries. The methods raise what those of `Applier` raise, except as `Progress` reports."""

    def __init__(self, make: Callable[[], StateMachine], setup: Setup) -> None:
        self.applier = applier = Applier(
            make,
            group=setup.group,
            versions=setup.versions,
            skipped=setup.skipped,
            folder=Path(setup.folder) if setup.folder else None,
            code=setup.code,
            checks_code=setup.code is not None,
        )
        applier.hash_seed = setup.hash_seed
        applier.gate.checks_digests_after = setup.checks_digests_after
        applier.gate.digests_mark = lambda index: False  # see `_digest_mark`
        self._view: StateView | None = None
        """The state at the last entry, if that is a mark."""
        self._listed: GroupList | None = None

    def restore(self, pieces: Iterable[bytes | SharedFile], is_compared: bool = False) -> None:
        """Replace the state with that of a snapshot."""
        self.install(self.rebuild(pieces, is_compared))

    def rebuild(self, pieces: Iterable[bytes | SharedFile], is_compared: bool) -> RestoredState:
        """Build the state of a snapshot. Another library may define its types differently, so it may be compared."""
        if not is_compared:
            return self.applier.rebuild(pieces)
        try:
            taken = Takeover(self.applier, accepts_loss=False).restore(pieces)
        except StateLost as loss:
            raise OldCodeUnusable(f"it no longer restores its snapshot here: {loss}") from loss
        if taken.dropped:
            discard_machine(taken.state.machine)
            raise OldCodeUnusable(f"it no longer restores {', '.join(taken.dropped)} here")
        return taken.state

    def install(self, state: RestoredState) -> None:
        """Replace the state with a state that the applier has rebuilt."""
        self._view = None
        self.applier.install(state)

    def apply(self, entries: Sequence[Entry], digested: Sequence[Index] = ()) -> Progress:
        """Apply entries, up to the first that is refused. Digest the attributes after the indexes in `digested`."""
        applier, replayed = self.applier, list[Replayed]()
        next_code, difference, seed = None, "", 0
        try:
            for entry in entries:
                results, self._view = applier.apply(entry), None
                is_digested = entry.index in digested
                state = applier.run_isolated(digest_attributes, applier.machine) if is_digested else None
                replayed.append(
                    Replayed(
                        results,
                        applier.digest,
                        applier.emitted,
                        applier.emitted_size,
                        state,
                        applier.may_have_diverged,
                    )
                )
                if entry.kind is EntryKind.NO_OP and entry.payload == MARK:
                    self._digest_mark()
        except OtherCode as refusal:
            next_code = refusal.needed
        except OtherHashSeed as other:
            seed = other.needed
        except ReplayDiffers as error:
            difference = str(error)
        listed, self._listed = self._listed, applier.group_list
        groups = self._listed if self._listed is not listed and self._listed.changes else None
        return Progress(
            replayed, applier.gate.deployment, applier.gate.marked, groups, next_code, difference, seed
        )

    def _digest_mark(self) -> None:
        """Digest the state from a view that `write` can use too, because commands may be waiting for both."""
        applier = self.applier
        assert applier.gate.marked is not None, "a mark was applied"
        if applier.gate.deployment is not None and applier.gate.deployment.code.id:
            self._view = applier.capture()
            state = applier.run_isolated(digest_for_mark(applier.machine, self._view.machine))
            applier.gate.marked = msgspec.structs.replace(applier.gate.marked, state=state)

    def write(self) -> Iterator[bytes | SharedFile]:
        """Return the stream of a snapshot of the current state."""
        view, self._view = self._view, None  # a view of a file can be written only once
        return self.applier.write_shared(view or self.applier.capture())

    def close(self) -> None:
        """Remove the state's files."""
        self._view = None
        discard_machine(self.applier.machine)
