"""`Step` and `Outcome`: the messages with which a replay outside a node drives a state, in any process."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from raftlog.core.deployment import Code, Deployment, Marked
from raftlog.core.entry import Command, CommandId, Entry, EntryKind
from raftlog.core.ids import Index
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import OtherCode, OtherHashSeed, ReplayDiffers
from raftlog.machine.applying.state_parts import AttributeDigest, digest_attributes
from raftlog.machine.code.dependencies import inputs, libraries
from raftlog.machine.event import Emitted
from raftlog.machine.optional.undo import Undo
from raftlog.machine.result import Result
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_kinds import discard_machine
from raftlog.util.process import hash_seed


class Step(msgspec.Struct, array_like=True, gc=False):
    """A request to apply an entry, or a part of it."""

    entry: Entry | None
    """The entry to begin, or None to continue the open entry."""
    until: int | None = None
    """The ordinal before which to stop and leave the entry open."""
    truncates: bool = False
    """Whether to finish the open entry without its remaining commands."""
    skipped: tuple[CommandId, ...] = ()
    checks_digests_after: Index = 0
    digests_attributes: bool = False
    checks_code: bool | None = None
    """The new value of `CodeGate.checks_code`, if any."""


class Outcome(msgspec.Struct, array_like=True, gc=False):
    """The outcome of a `Step`. With `next_code`, `difference` or `needed_hash_seed`, the entry has not begun."""

    results: Sequence[Result] = ()
    emitted: Sequence[Emitted] = ()
    digest: int = 0
    is_sealed: bool = False
    attributes: AttributeDigest | None = None
    marked: Marked | None = None
    deployment: Deployment | None = None
    """The code in force. Only the outcome of a no-op has it."""
    next_code: Code | None = None
    difference: str = ""
    """How the state contradicts the digests in the entry."""
    results_differ: bool = False
    needed_hash_seed: int = 0


class LocalState:
    """A state whose class is imported in this process. The methods raise what those of `Applier` raise."""

    def __init__(self, applier: Applier) -> None:
        self.applier = applier
        applier.hash_seed = hash_seed.current()
        applier.gate.digests_mark = lambda index: index > applier.gate.checks_digests_after

    def step(
        self, step: Step, undo: Undo | None = None, commands: Sequence[Command] | None = None
    ) -> Outcome:
        """Apply an entry, or a part of it. `commands` is its decoded payload, if the caller has that."""
        applier, entry = self.applier, step.entry
        if undo is not None:
            applier.begin_undo(undo)
        if entry is not None:
            applier.skipped, applier.gate.checks_digests_after = step.skipped, step.checks_digests_after
            if step.checks_code is not None:
                applier.gate.checks_code = step.checks_code
            try:
                applier.begin(entry, commands)
            except OtherCode as refusal:
                return Outcome(next_code=refusal.needed)
            except OtherHashSeed as other:
                return Outcome(needed_hash_seed=other.needed)
            except ReplayDiffers as error:
                own = applier.digest if applier.gate.marked is None else applier.gate.marked.results
                differ = bool(Marked(error.marked.index, own).difference(error.marked))
                return Outcome(difference=str(error), results_differ=differ)
        if step.until is not None:
            return Outcome(applier.advance_to(step.until), applier.emitted, applier.digest)
        results = applier.truncate_entry() if step.truncates else applier.advance()
        assert results is not None, "without a deadline an entry is applied to its end"
        outcome = Outcome(results, applier.emitted, applier.digest, applier.seal is not None)
        if step.digests_attributes:
            outcome.attributes = applier.run_isolated(digest_attributes, applier.machine)
        if entry is not None and entry.kind is EntryKind.NO_OP:
            outcome.marked, outcome.deployment = applier.gate.marked, applier.gate.deployment
        return outcome

    def dependencies(self) -> Mapping[str, str]:
        """Return the libraries, environment variables and data files that the class finds in this process."""
        machine = self.applier.class_versions.newest
        return {**libraries(machine), **inputs(machine)}

    def restore(self, pieces: Iterable[bytes | SharedFile]) -> None:
        self.applier.restore(pieces)

    def write(self) -> Iterator[bytes | SharedFile]:
        return self.applier.write_shared(self.applier.capture())

    def close(self) -> None:
        discard_machine(self.applier.machine)
