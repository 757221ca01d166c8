"""`CodeGate`, which stops applying if the log names other code than the node's, or digests that the state lacks."""

import sys
from collections.abc import Callable

import msgspec

from raftlog.core.deployment import Code, Deployment, Marked, Record, Switch, deployment_after, table_limit_in
from raftlog.core.digests import Origin
from raftlog.core.entry import Entry
from raftlog.core.ids import Index
from raftlog.machine.applying.faults import OtherCode, ReplayDiffers
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.applying.state_parts import digest_for_mark
from raftlog.machine.code.sources import code_of, serializer_of
from raftlog.machine.state_machine import StateMachine


class CodeGate:
    """Admits an entry only under the code that the log names, and only if the state has the log's digests.

    Every way of building a state passes `Applier.begin`, which asks this gate, so nothing else decides that.
    """

    origin: Origin
    """The source hash of the code that produced this state, and a hash of all earlier changes of that code."""
    deployment: Deployment | None
    """The code in force after the last applied entry; None until the log has named one."""
    marked: Marked | None
    """The digests at the last mark that this state has passed."""
    has_own_state: bool
    """False for a state that was restored from other code, until the switch to the own code is applied."""

    def __init__(self, newest: type[StateMachine], code: Code | None, *, checks_code: bool) -> None:
        self._newest = newest
        self._code = code
        self.checks_code = checks_code
        """Whether entries of other code are refused."""
        self.first_environment: Code | None = None
        """The log's first code that names an environment, if known. Earlier entries have run in that environment."""
        self.checks_digests_after: Index = 0 if checks_code else sys.maxsize
        """The index up to which the state may differ from the log's digests."""
        self.digests_mark: Callable[[Index], bool] = lambda index: index > self.checks_digests_after
        """Returns whether to digest the whole state at a mark. If not, only the running digest is checked there."""

    @property
    def code(self) -> Code:
        """The identity of the applier's own class."""
        return self._code or code_of(self._newest)

    @property
    def deployed_origin(self) -> Origin:
        """The origin of the states of a user's class, once the log has named its code."""
        return Origin(serializer_of(self._newest) + 1)

    @property
    def table_limit(self) -> int:
        return 0 if self.deployment is None else self.deployment.table_limit

    def may_run(self, code: Code | None) -> bool:
        """Return whether the own code may run the entries of a code. None stands for a log that names no code."""
        return (
            code is None or not self.checks_code or (self.code.may_run(code) and not self.ran_elsewhere(code))
        )

    def is_own(self, code: Code) -> bool:
        """Return whether the own code is the user's code `code`, also if entries of other code are not refused."""
        return bool(code.id) and self.code.may_run(code) and not self.ran_elsewhere(code)

    def ran_elsewhere(self, code: Code) -> bool:
        """Return whether a code names no environment, and is known to have run in another one than the own code."""
        first = self.first_environment
        if first is None or not code.id or code.environment is not None:
            return False
        return not self.code.differing_environment(first) <= set(first.per_host)

    def install(self, state: RestoredState) -> None:
        """Continue from a restored state."""
        self.origin, self.marked = state.origin, None
        self._set_deployment(state.deployment)

    def rewind(self, index: Index) -> None:
        """Return to the index of a seal: date a later switch back, and drop the limit of the tables.

        Replicas divide a sealed state at different entries, and must all give a child the same limit.
        """
        if self.deployment is not None:
            since = min(self.deployment.since, index)
            self.deployment = msgspec.structs.replace(self.deployment, since=since, table_limit=0)

    def admit(self, entry: Entry, record: Record | None, digest: int, machine: StateMachine) -> None:
        """Adopt what an entry changes, given the running digest before it. Raises OtherCode or ReplayDiffers."""
        if record is not None:
            self._check_digests(entry.index, record, digest)
        deployment = self.deployment
        if isinstance(record, Switch):
            self._check_replayed(entry.index, record, digest, machine)
            deployment = deployment_after(deployment, entry, record)
        elif record is not None and deployment is not None:
            deployment = msgspec.structs.replace(deployment, surroundings=record.surroundings)
        elif deployment is not None and (limit := table_limit_in(entry)) is not None:
            deployment = msgspec.structs.replace(deployment, table_limit=limit)
        if deployment is self.deployment and self.has_own_state:
            return
        if deployment is not None and not self.may_run(deployment.code):
            raise OtherCode(entry.index, deployment.code, self.code)
        self._set_deployment(deployment)

    def mark(self, index: Index, digest: int, machine: StateMachine) -> None:
        """Record the digests at a mark that was just applied."""
        is_users = self.deployment is not None and bool(self.deployment.code.id)
        state = digest_for_mark(machine)() if is_users and self.digests_mark(index) else None
        self.marked = Marked(index, digest, state, serializer_of(self._newest))

    def _check_digests(self, index: Index, record: Record, digest: int) -> None:
        if (logged := record.marked) is None or logged.index <= self.checks_digests_after:
            return
        # A state that was restored at the mark has no digest of the code that wrote it.
        own = Marked(index - 1, digest) if self.marked is None else self.marked
        if own.difference(logged):
            raise ReplayDiffers(index, record, own)

    def _check_replayed(self, index: Index, switch: Switch, digest: int, machine: StateMachine) -> None:
        """Refuse a state that the old code has computed, if the new code has computed another one in its place."""
        logged = switch.replayed
        if logged is None or logged.index <= self.checks_digests_after or not self.is_own(switch.code):
            return
        own = Marked(logged.index, digest, digest_for_mark(machine)(), serializer_of(self._newest))
        if own.difference(logged):
            raise ReplayDiffers(index, Record(logged, switch.surroundings), own)

    def _set_deployment(self, deployment: Deployment | None) -> None:
        self.deployment = deployment
        self.has_own_state = deployment is None or self.may_run(deployment.code)
        # Each entry now runs under one code on all replicas, so their states are comparable whatever came before.
        if deployment is not None and deployment.code.id and self.origin != self.deployed_origin:
            self.origin = self.deployed_origin
