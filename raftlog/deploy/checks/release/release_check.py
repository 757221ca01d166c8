"""`ReleaseCheck`: all checks of one state machine's new class, on the copy of a cluster."""

import tempfile
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from raftlog.admin import Operator
from raftlog.core.deployment import RELEASE, Code
from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId
from raftlog.core.topology import Group
from raftlog.deploy.checks.release.behavior_check import APPROVE_RESULTS, check_keys, check_results, comparing
from raftlog.deploy.checks.release.cluster_copy import ClusterCopy, GroupCopy, NotAvailable, RunningMachine
from raftlog.deploy.checks.release.findings import Finding, Severity, merged
from raftlog.deploy.checks.release.old_clients import check_old_clients
from raftlog.deploy.checks.release.state_check import OnProgress, check_state, names_in_switch
from raftlog.deploy.comparing.code_era import era_of, has_sources_of, why_environment_differs
from raftlog.deploy.comparing.process_comparison import GroupHistory
from raftlog.deploy.comparing.recorded_commands import MAX_COMMANDS
from raftlog.deploy.old_code.stored_codes import ACCEPT_RESULTS, StoredCodes
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.releases.call_history import signatures_in_force
from raftlog.machine.routing.sharding import why_breaks_shards
from raftlog.machine.state_machine import ApplyStopped, StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import MachineRefused
from raftlog.node.replay.file_readers import UnusableFile
from raftlog.util.text import describe_error
from raftlog.util.worker import NotImportable

_MIN_ENTRIES: Final = 500
_MAX_ENTRIES: Final = 40_000
"""The bounds of the entries that are read of each shard, and of all shards together."""


class ReleaseCheck:
    """Predicts the verdict of nodes that start with a class and these values of `--accept-code`.

    Call `download` once the cluster's snapshots are copied, and then `run`.
    """

    def __init__(
        self,
        cluster: ClusterCopy,
        running: RunningMachine,
        machine: type[StateMachine],
        accepted: Collection[str],
    ) -> None:
        self._cluster = cluster
        self.running = running
        self._machine = machine
        codes = StoredCodes(cluster.folder, accepted, lambda group: None)
        self.code = codes.code_of(machine)
        self._approved = codes.approved_losses(self.code)
        self._is_compared = bool(self.code.id) and not codes.is_accepted(self.code)
        self._compares_results = self._is_compared and ACCEPT_RESULTS not in accepted
        self._sources: dict[Code, Path | None] = {}
        self._entries: dict[GroupId, tuple[Entry, ...]] = {}
        self._findings: list[Finding] = []

    @property
    def _copies(self) -> Iterator[tuple[Group, GroupCopy]]:
        """The groups that have a state. Nothing waits for the empty parents of a split."""
        copies, empty = self._cluster.groups, self._cluster.listed.empty_parents
        return (
            (each, copies[each.id])
            for each in self.running.groups
            if each.id in copies and each.id not in empty
        )

    async def download(self, operator: Operator) -> None:
        """Fetch the sources of the code in force, and the entries that the checks will read."""
        max_entries = min(MAX_COMMANDS, max(_MIN_ENTRIES, _MAX_ENTRIES // len(self.running.groups)))
        for group, copy in self._copies:
            if (code := copy.code) is None or not code.id:
                continue
            if code not in self._sources:
                self._sources[code] = None
                with suppress(NotAvailable):  # the checks that need them say so
                    self._sources[code] = await self._cluster.sources(operator, group.id, code)
            if self._compares_results or (self._is_compared and group.shards > 1):
                try:
                    self._entries[group.id] = await self._cluster.recent_entries(
                        operator, group.id, max_entries
                    )
                except NotAvailable as error:
                    self._add(group, [Finding(Severity.UNCHECKED, f"the recorded commands: {error}")])

    def run(self, on_progress: OnProgress, why_not_copied: str = "") -> list[Finding]:
        """Run all checks, and return what they have found. This blocks, and runs the code of both releases."""
        self._findings += self._check_declarations()
        if why_not_copied:
            return merged([*self._findings, Finding(Severity.UNCHECKED, f"the state: {why_not_copied}")])
        for group, copy in self._copies:
            report = partial(_in_group, on_progress, group.name)
            with tempfile.TemporaryDirectory(dir=self._cluster.folder) as scratch:
                self._add(group, self._check_group(copy, Path(scratch), report))
        on_progress(f"{self.running.name}: comparing with the code in force", None)
        self._compare()
        self._findings += self._check_clients()
        return merged(self._findings)

    def _add(self, group: Group, findings: Iterable[Finding]) -> None:
        names = (group.name,) if len(self.running.groups) > 1 else ()
        self._findings += (msgspec.structs.replace(finding, groups=names) for finding in findings)

    def _check_declarations(self) -> Iterator[Finding]:
        try:
            check_class(self._machine)
        except MachineRefused as error:
            yield from (Finding(Severity.OBSTACLE, line) for line in str(error).splitlines())
        for group in self.running.groups:
            listed = self._cluster.listed.find(group.id)
            if (
                listed
                and listed.shards
                and (problem := why_breaks_shards(self._machine, dict(listed.shard_rules)))
            ):
                yield Finding(Severity.OBSTACLE, problem)
        codes = {copy.code for _, copy in self._copies}
        if (
            codes
            and self.code.id
            and all(code is not None and self.code.may_run(code.without([RELEASE])) for code in codes)
        ):
            yield Finding(Severity.NOTE, "this code is in force already. Is this the new environment?")

    def _check_group(self, copy: GroupCopy, scratch: Path, on_progress: OnProgress) -> Iterator[Finding]:
        if copy.code is None:
            yield Finding(
                Severity.UNCHECKED,
                "the replay of old commands by the new class, because the log names no code yet",
                "`raftlog status` says what that waits for",
            )
        try:
            yield from check_state(self._machine, self.code, copy, self._approved, scratch, on_progress)
        except MachineRefused as error:
            yield Finding(Severity.OBSTACLE, str(error))
            yield Finding(Severity.UNCHECKED, "the state, because the class cannot be served")
        except (LocalFailure, ApplyStopped, UnusableFile, OSError, MemoryError) as error:
            remedy = (
                "give this host as much memory as a node has, and TMPDIR space for three copies of the state"
            )
            yield Finding(Severity.UNCHECKED, f"the state: {describe_error(error)}", remedy)

    def _compare(self) -> None:
        """Compare the shard keys and the results with those of the code in force."""
        histories = {
            group: (copy.code, self._history(group, copy))
            for group, copy in self._copies
            if group.id in self._entries and copy.code is not None
        }
        with ExitStack() as stack:
            try:
                comparison = stack.enter_context(comparing(self._cluster.folder, self._machine))
            except NotImportable as error:
                if histories:
                    self._findings.append(Finding(Severity.UNCHECKED, f"what commands do: {error}"))
                return
            # A split that is under way has two layouts, whose shards have their own numbers.
            layouts: dict[tuple[Code, int], list[GroupHistory]] = {}
            for group, (code, history) in histories.items():
                if group.shards > 1:
                    layouts.setdefault((code, group.shards), []).append(history)
            for (code, shards), of_layout in layouts.items():
                self._findings += check_keys(
                    comparison, self._machine, self._sources[code], of_layout, shards
                )
            for group, (code, history) in histories.items() if self._compares_results else ():
                if has_sources_of(self.code, code):
                    continue
                if reason := why_environment_differs(code, self._machine):
                    self._add(group, [Finding(Severity.NOTE, f"no node will compare the results: {reason}")])
                elif (before := self._sources[code]) is None:
                    text = "whether commands behave as before: no node has the sources of the code in force"
                    self._add(group, [Finding(Severity.UNCHECKED, text, APPROVE_RESULTS)])
                else:
                    self._add(group, check_results(comparison, self._machine, before, history))

    def _history(self, group: Group, copy: GroupCopy) -> GroupHistory:
        assert copy.head.deployment is not None, "entries are read only of named code"
        entries = self._entries[group.id]
        since = era_of([copy.head.deployment], entries).since
        return GroupHistory(
            group.id,
            copy.manifest,
            (),
            copy.manifest.meta.membership.membership,
            group.shard,
            entries=tuple(entry for entry in entries if entry.index > since),
        )

    def _check_clients(self) -> Iterator[Finding]:
        for code, copy in {copy.code: copy for _, copy in self._copies}.items():
            before = copy.head.deployment
            if code is None or before is None or not signatures_in_force(before):
                continue
            if issubclass(self._machine, Machine) and not has_sources_of(self.code, code):
                names = names_in_switch(self._machine, self.code, copy, self._approved)
                after = msgspec.structs.replace(before, code=self.code, names=names)
                yield from check_old_clients(self._machine, self._sources.get(code), before, after)


def _in_group(on_progress: OnProgress, name: str, step: str, share: float | None) -> None:
    on_progress(f"{name}: {step}", share)
