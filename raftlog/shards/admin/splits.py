"""The operator's side of a split. `raftlog.admin.splits` has the public names."""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from raftlog.admin import Forbidden, Operator, Refused, Unreachable, methods
from raftlog.admin.members import ChangeNotDone, ChangeUnknown, Members, Unled
from raftlog.admin.members.view import MembersView
from raftlog.admin.values import DividedParent, SplitStatus
from raftlog.core.ids import GroupId
from raftlog.core.placement import tolerated_failures
from raftlog.core.split import KEEP_PARENTS
from raftlog.machine.routing.split_risks import BREAKING_KINDS, subject_of
from raftlog.shards.admin.split_trials import ClusterUsage, ask_all_nodes
from raftlog.util.event_loop import ungrouped
from raftlog.util.units import format_size

KEEP_PARENTS_SECONDS = KEEP_PARENTS / 1e6
PATIENCE = 120.0
"""The default seconds for which a caller waits for a split that has a problem, or for a cluster without a leader."""
_CHECK = "raftlog status"
_POLL_SECONDS = 0.2
_PROBE_SECONDS = 5.0
_HANDOVER_SECONDS = 1.0
"""About how long the seal, the children's start and their elections take together."""
_MAX_QUIET_GROWTH = 64 << 20
"""The bytes by which a parent's children may exceed the parent without a warning."""

type Accepted = Collection[str] | Literal["all"]
"""The methods and attributes, such as `Bank.give`, whose findings do not stop a split."""


class Tolerance(NamedTuple):
    """How many nodes may fail without stopping any key, before and after a split."""

    before: int
    after: int


@dataclass(frozen=True, slots=True)
class SplitPlan:
    """A split, and the dry run of each parent. A split that has already begun gets no dry run."""

    request: methods.SplitMachine
    split: SplitStatus
    parents: tuple[DividedParent, ...] = ()
    usage: ClusterUsage = field(default_factory=ClusterUsage)
    tolerance: Tolerance | None = None
    pinned: tuple[str, ...] = ()
    """The pinned parents, whose children stay on the same nodes."""

    @property
    def problem(self) -> str:
        """Why the state cannot be divided, or ""."""
        return next(
            (f"{each.name} cannot be divided: {each.problem}" for each in self.parents if each.problem), ""
        )

    @property
    def objections(self) -> list[str]:
        """The findings of the dry run and the trial that stop the split, each beginning with a method or attribute."""
        live = (str(finding) for finding in self.usage.findings if finding.kind in BREAKING_KINDS)
        sampled = (text for parent in self.parents for text in parent.objections)
        return list(dict.fromkeys((*self.failed, *live, *sampled)))

    def why_not(self, accept_findings: Accepted = ()) -> str:
        """Return why the split must not begin although the findings of these methods are accepted, or ""."""
        if self.problem or accept_findings == "all":
            return self.problem
        if not (left := [text for text in self.objections if subject_of(text) not in accept_findings]):
            return ""
        subjects = list(dict.fromkeys(map(subject_of, left)))
        return (
            f"the split would break {', '.join(subjects)}, and cannot be undone. {left[0]}. Correct the class or its "
            f"callers, or overrule the findings with {' '.join(f'--accept-finding {each}' for each in subjects)}"
        )

    @property
    def warnings(self) -> list[str]:
        """What would fail or change its meaning, according to the dry run. `usage.findings` has the trial's."""
        warnings = (warning for parent in self.parents for warning in parent.warnings)
        return list(dict.fromkeys((*self.failed, *warnings, *self.usage.features, *self._costs())))

    @property
    def failed(self) -> list[str]:
        """The commands that raised on the copies, and of which no call succeeded there or in a trial.

        With any of these, the dry run has not passed. An operator can overrule that, because a correct command may
        fail when it is repeated.
        """
        return [text for method, text in self._faults.items() if method in self._unseen]

    @property
    def _faults(self) -> dict[str, str]:
        return {subject_of(text): text for parent in self.parents for text in parent.faults}

    @property
    def _unseen(self) -> set[str]:
        unseen = set.intersection(*(set(parent.unseen) for parent in self.parents))
        return unseen.difference(*(trial.seen for trial in self.usage.trials))

    def _costs(self) -> Iterator[str]:
        if (tolerance := self.tolerance) and tolerance.after < tolerance.before:
            yield (
                f"the split lowers the tolerated node failures from {tolerance.before} to {tolerance.after}: "
                f"--replicas {2 * tolerance.before + 1} keeps them, if that many nodes have room and are not drained"
            )
        grown = max(self.parents, key=lambda parent: sum(parent.sizes) - parent.size, default=None)
        if grown is not None and sum(grown.sizes) - grown.size > _MAX_QUIET_GROWTH:
            yield (
                f"{grown.name} grows from {format_size(grown.size)} to {format_size(sum(grown.sizes))} on each of its "
                "nodes, because every child gets all sessions, idempotency keys and copied attributes: check their "
                "free memory, or choose fewer shards"
            )

    @property
    def unchecked(self) -> list[str]:
        """What neither the dry run nor a trial could check."""
        return list(dict.fromkeys(self._gaps())) if self.parents else []

    def _gaps(self) -> Iterator[str]:
        trials = self.usage.trials
        if names := sorted(self._unseen):
            yield f"real calls of {', '.join(names)}, because there were none recently, or none succeeded on a copy"
        if not trials:
            yield from (
                f"some calls, because {text}" for text in self._faults.values() if text not in self.failed
            )
            if names := sorted({name for parent in self.parents for name in parent.sampled}):
                yield f"whether every call of {', '.join(names)} fits one shard"
            yield "all but a sample of the calls, and reads from before a node's restart: --trial checks live calls"
        yield from self.usage.gaps()

    @property
    def pause_seconds(self) -> float:
        """An estimate of the longest time for which a key's calls wait. Busy nodes take longer."""
        return max((parent.seconds + _HANDOVER_SECONDS for parent in self.parents), default=0.0)


async def split_machine(
    members: Members,
    name: str,
    shards: int,
    *,
    replicas: int = 0,
    keep_parents: float = KEEP_PARENTS_SECONDS,
    accept_findings: Accepted = (),
    timeout: float = 30.0,
    patience: float = PATIENCE,
    on_status: Callable[[SplitStatus], None] = lambda status: None,
) -> SplitStatus:
    """Split a state machine into `shards` after a dry run, and wait until the split has finished.

    The call is idempotent: a repeated call waits for the same split. The split does not begin if the dry run or a
    trial has found a call that would fail or go wrong. Other warnings are logged.

    Each child begins with all of its parent's sessions and idempotency keys, until they expire. The plan warns if
    that makes a parent grow by more than 64 MiB. A retry of a command whose keys no longer fit one shard gets the
    result from before the split, or is rejected if there is none.

    The empty parents are repaired and drained like any shard, but `raftlog may-stop` and readiness do not count
    them. A parent without a majority causes a warning, and blocks no backup, archive, drain or change of members.
    If half of its nodes have left the cluster, all parents of its split are removed after 60 election timeouts, or
    once archives have what is left. The cluster's first state machine cannot be removed after its split, and its
    earlier events stay on all nodes.

    Args:
        replicas: the number of nodes for each shard, if the state machine is not placed yet. By default, the
            shards tolerate as many failures as the cluster: 5 replicas with five voters, and at least 3.
        keep_parents: the seconds for which subscribers can still read the events from before the split.
        accept_findings: the methods and attributes whose findings are intended, such as `["Bank.give"]`, or "all".
        timeout: the seconds for which each request is retried.
        patience: the seconds to wait while the split has a problem, or the cluster has no leader.
        on_status: called with the progress at each poll.

    Raises:
        ChangeNotDone: the state machine cannot be split, a finding is not accepted, or the split was cancelled.
        ChangeUnknown: a timeout expired. A split that has begun continues.
        Unreachable, Unled, Forbidden: `Members.view` found no leader, or the caller lacks the admin role.

    Example:
        async with Operator() as operator:
            await split_machine(Members(operator, ["127.0.0.1:7001"]), "carts", 12)
    """
    plan = await plan_split(
        members, name, shards, replicas=replicas, keep_parents=keep_parents, timeout=timeout
    )
    for warning in (*plan.usage.findings, *plan.warnings):
        logging.getLogger("raftlog").warning("the split of %s: %s", plan.split.name, warning)
    return await run_split(
        members,
        plan,
        accept_findings=accept_findings,
        timeout=timeout,
        patience=patience,
        on_status=on_status,
    )


async def begin_trial(members: Members, name: str, shards: int, *, timeout: float = 30.0) -> ClusterUsage:
    """Let all nodes check live calls against the rules for `shards`. No result changes.

    `plan_split` returns the findings, and `end_trial` ends the trial. The call is idempotent, and raises like
    `split_machine`. Nodes that do not respond are in the result's `failures`.

    Each finding has one of these kinds, which say what would happen after the split. All except `no_key`,
    `varies`, `feature` and `unchecked` stop the split:

    - `rejected`: the call fails, for example because its keys are in several shards.
    - `no_key`: the call needs a key or a choice of shards.
    - `other_shard`: the call misses an entry of a `ByKey` attribute or of a `KeyValue` base class, or stores an
      entry where other calls do not find it.
    - `all_entries`: a loop over a `ByKey` attribute sees only one shard's entries. A table's `range` is accepted
      within one first part, such as `prefix=(user,)`, or within one `{tag}`.
    - `timer`: the command sets a timer for another shard's key, or fails to cancel or replace a timer there.
    - `copied`: the command changes only one shard's copy of a `Copied` attribute.
    - `result`: the call returns something else, apart from order. Only this kind covers state that `keep_keys`
      divides. Correct the other findings first, because they may be the cause.
    - `varies`, `feature`: a ready-made method or a feature in use changes its meaning.
    - `unchecked`: the trial could not keep up or divide the state, or a command failed only on the copy.

    Each node repeats the calls on a whole and a divided copy of the state, unless those could fill 80 % of its
    memory. Counts include retries, and a crash loses their last 10 seconds. A node that forwards an HTTP or unary
    call appears as its client. A dry run or a trial's copy must end within about ten minutes for each parent.

    Example:
        await begin_trial(members, "carts", 12)
        ...
        assert not (await plan_split(members, "carts", 12)).usage.findings
    """
    split = await _send(
        members, methods.SplitMachine(name.strip().lower(), shards, 0, 0, dry_run=True), timeout
    )
    if split.state != "planned":
        raise ChangeNotDone(
            f"the split of {split.name} into {shards} shards is {split.state}, so it cannot be tried"
        )
    now = asyncio.get_running_loop().time
    deadline = now() + timeout
    while True:  # each request waits a few seconds for the node's copy
        usage = await ask_all_nodes(members, methods.TrySplit(split.name, shards, begin=True))
        if not usage.trials:
            raise ChangeNotDone(f"no node has begun the trial: {'; '.join(usage.failures.values())}")
        if now() >= deadline or not any(node.is_copying for node in usage.nodes.values()):
            return usage


async def end_trial(members: Members, name: str) -> ClusterUsage:
    """End a state machine's trial on the nodes that respond, and return its last findings. The call is idempotent."""
    return await ask_all_nodes(members, methods.TrySplit(name.strip().lower(), 0, end=True))


async def plan_split(
    members: Members,
    name: str,
    shards: int,
    *,
    replicas: int = 0,
    keep_parents: float = KEEP_PARENTS_SECONDS,
    timeout: float = 30.0,
    on_progress: Callable[[int, int], None] = lambda done, total: None,
) -> SplitPlan:
    """Divide a copy of each parent's state, up to the first problem, and change nothing. See `split_machine`."""
    cluster = await members.wait_for_leader()
    request = methods.SplitMachine(
        name.strip().lower(), shards, replicas, round(keep_parents * 1e6), dry_run=False
    )
    split, parents = await _send(members, request._replace(dry_run=True), timeout), list[DividedParent]()
    if split.state != "planned":
        return SplitPlan(request, split)
    usage = await ask_all_nodes(members, methods.TrySplit(split.name, shards))
    for number in range(split.parents):
        on_progress(number, split.parents)
        group = GroupId(split.first_parent + number)
        wanted = methods.DivideParent(request.name, shards, replicas, group, usage.samples_of(group))
        parents.append(await _divide(members, wanted, timeout))
        if parents[-1].problem:
            break
    pinned = tuple(
        each.name for each in parents if cluster.placement and each.name in cluster.placement.pinned
    )
    return SplitPlan(request, split, tuple(parents), usage, await _tolerance(members, cluster, split), pinned)


async def run_split(
    members: Members,
    plan: SplitPlan,
    *,
    accept_findings: Accepted = (),
    timeout: float = 30.0,
    patience: float = PATIENCE,
    on_status: Callable[[SplitStatus], None] = lambda status: None,
) -> SplitStatus:
    """Begin a planned split unless it has begun, and wait until it has finished. See `split_machine`."""
    if reason := plan.why_not(accept_findings):
        raise ChangeNotDone(f"{reason}; nothing was changed")
    split = await _send(members, plan.request, timeout) if plan.split.state == "planned" else plan.split
    now, asked = asyncio.get_running_loop().time, members
    healthy_at, problem = now(), ""
    while split.state != "finished":
        on_status(split)
        await asyncio.sleep(_POLL_SECONDS)
        try:
            view = await asked.view()
        except (Unreachable, Unled) as error:
            asked, reason = members, str(error)
        else:
            asked = Members(members.operator, [view.address])  # a hung follower would delay every poll
            done, earlier = split.done, split.problem
            if view.list_changes >= split.list_changes:  # a new leader may have yet to apply the last step
                split = _find(view.splits, split)
            # Each new attempt clears the recorded problem, but only a divided parent shows that it is solved.
            reason = problem = split.problem or (problem if split.done == done else "")
            if split.is_preparing:  # a problem only if it stays the same
                reason, problem = problem if problem == earlier else "", ""
        if not reason or split.state == "finished":
            healthy_at = now()
        elif now() - healthy_at >= patience:
            raise ChangeUnknown(
                f"the split of {split.name} has not finished: {reason}. The cluster keeps trying: repeat the command "
                f"to wait longer{'' if split.done else ', or give up with --cancel'}"
            )
    on_status(split)
    return split


async def cancel_split(members: Members, name: str, *, timeout: float = 30.0) -> None:
    """Cancel a split none of whose new shards serve. The call is idempotent, and raises like `split_machine`."""
    request = methods.CancelSplit(name.strip().lower())
    await members.request_from_leader(
        lambda address: members.operator.call(address, methods.CANCEL_SPLIT, request), timeout, check=_CHECK
    )


async def _tolerance(members: Members, cluster: MembersView, split: SplitStatus) -> Tolerance:
    parents = range(split.first_parent, split.first_parent + split.parents)
    views = await members.answering().groups()
    if placed := [len(view.listed.nodes) for view in views if view.group in parents and view.listed.replicas]:
        before = after = min(placed)  # children begin on their parent's nodes
    else:
        drained = sum(node.draining for node in cluster.placement.nodes) if cluster.placement else 0
        before, after = (
            len(cluster.membership.voters),
            min(split.replicas, len(cluster.membership.members) - drained),
        )
    return Tolerance(tolerated_failures(before), tolerated_failures(after))


async def _send(members: Members, request: methods.SplitMachine, timeout: float) -> SplitStatus:
    return await members.request_from_leader(
        lambda address: members.operator.call(address, methods.SPLIT_MACHINE, request), timeout, check=_CHECK
    )


def _find(statuses: tuple[SplitStatus, ...], split: SplitStatus) -> SplitStatus:
    """Return the newer status of a split. Raises ChangeNotDone if the cluster has dropped the split."""
    for status in statuses:
        if status.first_child == split.first_child:
            return status
    reasons = (each.problem for each in statuses if (each.name, each.state) == (split.name, "cancelled"))
    raise ChangeNotDone(
        f"the split of {split.name} was cancelled: {next(reasons, 'see `raftlog machine list`')}"
    )


async def _divide(members: Members, request: methods.DivideParent, timeout: float) -> DividedParent:
    """Make the dry run of one parent on any of its healthy replicas, preferably on a follower."""
    reason, rejected = "none of its replicas runs and has caught up: see `raftlog status`", set[int]()
    now, deadline = asyncio.get_running_loop().time, None
    while deadline is None or now() < deadline:
        replicas = [
            each for view in await members.groups() if view.group == request.group for each in view.replicas
        ]
        for node, status in sorted(replicas, key=lambda replica: replica.status.role == "leader"):
            if status.why_not_counted or node.node_id in rejected:
                continue
            try:
                return await _divide_at(members.operator, node.client_address, request)
            except Forbidden:
                raise
            except Unreachable as error:
                reason = str(error)
            except Refused as error:
                reason = str(error)
                rejected.add(node.node_id)
        if replicas and all(node.node_id in rejected for node, _ in replicas):
            break
        deadline = deadline or now() + timeout
        await asyncio.sleep(_POLL_SECONDS)
    raise ChangeNotDone(
        f"the dry run of {request.name} (group {request.group}) is not possible, so nothing was changed: {reason}"
    )


async def _divide_at(operator: Operator, address: str, request: methods.DivideParent) -> DividedParent:
    """Wait for a dry run, which may take minutes, for as long as the node responds to other requests."""
    with ungrouped(Unreachable, Refused):
        async with asyncio.TaskGroup() as tasks:
            dividing = tasks.create_task(operator.call(address, methods.DIVIDE_PARENT, request))
            while not (await asyncio.wait([dividing], timeout=_PROBE_SECONDS))[0]:
                await operator.status(address, timeout=2 * _PROBE_SECONDS)
    return dividing.result()
