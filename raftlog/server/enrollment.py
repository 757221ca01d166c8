"""Turns a node with an empty data directory into a member of a new or a running cluster.

`Server` uses this module for `raftlog init`, `--cluster`, `--join` and `--initial-cluster`.
"""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress

import msgspec

from raftlog.admin import Invitation, Joining, Unreachable
from raftlog.admin.bootstrap import BootstrapPlan, InitialCluster, form_cluster
from raftlog.admin.members import CannotJoin, Members, Unled, join
from raftlog.admin.members.discovery import Discovery
from raftlog.admin.members.succession import Succession
from raftlog.core.ids import META_GROUP, ClusterId
from raftlog.core.membership import Member, Membership
from raftlog.machine.releases.command_catalog import is_catalog
from raftlog.server.admin_service import AlreadyInitialised
from raftlog.server.context import ServerContext
from raftlog.server.node_runner import NodeRunner
from raftlog.server.runtime.build_info import runtime_versions
from raftlog.server.runtime.internal_errors import INTERNAL_ERROR
from raftlog.storage import DiskError, StorageRefused
from raftlog.storage.directory.identity import has_log
from raftlog.transport.peer.handshake import Hello

_RESTORED = (
    "cannot join: this node was restored from a backup, and begins a new cluster with that state. `--join` has no "
    "effect: run `raftlog init` with all restored nodes. To join a running cluster instead, empty the data directory"
)
_RESTORED_BESIDE_CLUSTER = (
    "this node was restored from a backup, and a cluster runs at the addresses of --cluster: stop that cluster's "
    "nodes and restore them too, or empty this data directory to join it"
)
_WITHDRAWN = (
    "has left the cluster again, because the member with its name has returned: empty the data directory, and give "
    "this node another --name"
)
_RETRY_SECONDS = 0.2


class Enrollment:
    """Writes the bootstrap record of the node's log, at most once, and then starts the node.

    Invariant: only the task that holds `_bootstrap_lock` writes the record.
    """

    def __init__(
        self,
        context: ServerContext,
        runner: NodeRunner,
        advertised: str,
        callers: Callable[[], Collection[Hello]],
    ) -> None:
        """Prepare to enroll the node, which clients and peers reach at the address `advertised`.

        `callers` returns the hellos of the nodes that have dialed this node while it belonged to no cluster.
        """
        self._callers = callers
        self._discovery: Discovery | None = None
        self._member = Member(context.directory.node, context.options.display_name, advertised, advertised)
        self._context = context
        self._runner = runner
        self._bootstrap_lock = asyncio.Lock()
        self._join_task: asyncio.Task[None] | None = None
        self.problem = ""
        """Why the node has not joined a cluster yet; empty if no attempt has failed."""

    @property
    def forming(self) -> ClusterId:
        """The id of the cluster that this node offers to form through `--cluster`, or 0."""
        is_searching = self._discovery is not None and self._context.directory.waiting
        return ClusterId(self._discovery.forming if self._discovery and is_searching else 0)

    @property
    def sought_by(self) -> ClusterId:
        """The cluster that looks for one of its members at the address of this waiting node, or 0."""
        callers = self._callers() if self._context.directory.waiting else ()
        return next((hello.cluster for hello in callers if hello.to != self._member.id), ClusterId(0))

    def why_not_initialisable(self, membership: Membership) -> str:
        """Return why `raftlog init` must not make a node with `--cluster` begin a cluster of these voters, or ""."""
        configured = self._context.options.cluster
        if configured is None or not self._context.directory.waiting:
            return ""
        if self.sought_by:
            reason = f"cluster {self.sought_by:016x} still looks for a member at its address"
        elif len(membership.voters) < configured.size:
            reason = f"its --cluster has {configured.size} nodes, and one that is missing may have the data"
        else:
            return ""
        return (
            f"{self._context.node_label} was not initialised, because {reason}. Start the missing nodes, or see "
            "`raftlog docs lost-quorum`"
        )

    async def initialise(self, cluster: ClusterId, membership: Membership) -> None:
        """Make the node a voter of a new cluster. The work completes even if the caller is cancelled.

        Raises:
            AlreadyInitialised: the node belongs to another cluster, or to this cluster with different members.
            ValueError: this node is not among the voters, or cannot run with the membership's versions.
            DiskError: a write failed; the node is still waiting to be initialised.
        """
        work = self._context.tasks.create_task(self._initialise(cluster, membership), name="initialise")
        error = await asyncio.shield(work)
        if error is not None:
            raise error

    async def _initialise(self, cluster: ClusterId, membership: Membership) -> Exception | None:
        """Write the bootstrap record and start the node. Return errors, since raising would stop the server."""
        directory = self._context.directory
        async with self._bootstrap_lock:
            if directory.node not in membership.voters:
                return ValueError(
                    f"node {directory.node:016x} is not among the voters of this record: see its id in `raftlog status`"
                )
            if not directory.waiting:
                return self._why_initialised(cluster, membership)
            # The record is permanent, so a node that could not start with it would never start again.
            if reason := self._context.options.can.why_unsupported(membership.versions):
                return ValueError(f"{self._context.node_label} was not initialised: {reason}")
            if membership.calls and not is_catalog(membership.calls):
                return ValueError("the catalog of commands is malformed: copy it from a node's status")
            try:
                await directory.begin_cluster(cluster, membership)
            except DiskError as error:
                return error
            except StorageRefused as error:
                # An earlier attempt may have written the log and failed before it could answer.
                written = await has_log(directory.disk)
                hint = ". Start it again: it may be a member already" if written else ""
                return AlreadyInitialised(f"{error}{hint}")
            self._context.log("initialised", cluster=f"{cluster:016x}", voters=len(membership.voters))
            await self._runner.start(await directory.open_log())
            return None

    def _why_initialised(self, cluster: ClusterId, membership: Membership) -> AlreadyInitialised | None:
        """Return the error for initialising the node again, or None if the request repeats the first.

        Versions are ignored in the comparison, because they may have risen since the bootstrap.
        """
        assert self._runner.node is not None, "an initialised node must be running"
        own_cluster = self._context.directory.identity.cluster
        current = self._runner.node.status(META_GROUP).membership
        requested = msgspec.structs.replace(
            membership, versions=current.versions, calls=current.calls, restored_at=current.restored_at
        )
        if (cluster, requested) == (own_cluster, current):
            return None
        return AlreadyInitialised(
            f"{self._context.node_label} belongs to cluster {own_cluster:016x} already; nothing was changed"
        )

    def form_cluster_with(self, initial: InitialCluster) -> None:
        """Start a background task that finds the other initial nodes and forms a cluster with them."""

        async def form() -> None:
            # Certificates name hosts, not the addresses that a DNS name resolves to.
            async with self._context.operator(server_name=initial.shared_name) as operator:
                await form_cluster(
                    initial,
                    operator,
                    resolve=self._context.resolve,
                    waiting=lambda: self._context.directory.waiting,
                    on_wait=self._report_problem,
                )

        self._join_task = self._context.tasks.create_task(form(), name="initial cluster")

    def find_cluster(self, cluster: InitialCluster) -> None:
        """Start a background task that forms, joins or rejoins a cluster. A permanent rejection stops the server."""
        self.problem = "is looking for its cluster"
        self._discovery = Discovery(
            cluster,
            self._member,
            self._context,
            callers=lambda: [hello.address for hello in self._callers()],
            on_wait=self._report_problem,
        )
        self._join_task = self._context.tasks.create_task(
            self._find_place(self._discovery), name="find cluster"
        )

    async def _find_place(self, discovery: Discovery) -> None:
        directory, options = self._context.directory, self._context.options
        async with self._context.operator() as operator:
            succession = Succession(operator, self._member, options.settings.election_timeout / 1e6)
            while directory.waiting:  # `raftlog init` may be faster
                found = await discovery.find(while_waiting=lambda: directory.waiting)
                if isinstance(found, BootstrapPlan):
                    try:
                        await self.initialise(found.cluster, found.membership)
                    except (AlreadyInitialised, ValueError, DiskError) as error:
                        self._report_problem(f"cannot form the cluster: {error}")
                elif found and directory.restored is not None:
                    self._report_problem(_RESTORED_BESIDE_CLUSTER)
                elif found:
                    members = Members(operator, found)
                    with suppress(Unreachable, Unled):  # search again, since a majority may be gone
                        await self._accept(
                            await self._request_invitation(members, Joining(via=()), succession)
                        )
                        if await succession.withdraw_if_back(members):
                            self._context.log(_WITHDRAWN)
                await asyncio.sleep(_RETRY_SECONDS)

    def join(self, joining: Joining, *, end_if_refused: bool) -> None:
        """Start a background task that asks a running cluster to add this node, replacing any earlier attempt.

        With `end_if_refused`, which `--join` sets, a rejection by the cluster stops the server.

        Raises:
            AlreadyInitialised: the node already belongs to a cluster.
        """
        if not self._context.directory.waiting:
            cluster = self._context.directory.identity.cluster
            raise AlreadyInitialised(f"{self._context.node_label} belongs to cluster {cluster:016x} already")
        if self._join_task is not None and not self._join_task.done():
            if self._bootstrap_lock.locked():
                return  # a cluster has added it already
            self._join_task.cancel()  # the cluster shows whether the old request was carried out
        self.problem = ""  # `raftlog member add` would mistake an old rejection for the new outcome
        self._join_task = self._context.tasks.create_task(
            self._join(joining, end_if_refused=end_if_refused), name="join"
        )

    async def _join(self, joining: Joining, *, end_if_refused: bool) -> None:
        if self._context.directory.restored is not None:
            return self._report_problem(_RESTORED)
        try:
            async with self._context.operator() as operator:
                invitation = await self._request_invitation(Members(operator, joining.via), joining)
        except CannotJoin as error:
            if end_if_refused:
                raise
            return self._report_problem(f"cannot join: {error}")
        except Exception as error:
            if end_if_refused:
                raise
            # A request chose whom the node asks, and nothing has been written yet.
            self._context.internal_errors.report("admin", error)
            return self._report_problem(f"cannot join: {INTERNAL_ERROR}")
        return await self._accept(invitation)

    async def _accept(self, invitation: Invitation) -> None:
        """Write the bootstrap record of a cluster that has added this node, and start the node."""
        directory = self._context.directory
        async with self._bootstrap_lock:
            if directory.waiting:  # `raftlog init` may have been faster
                await directory.join_cluster(invitation)
                self._context.log("joins a cluster", cluster=f"{invitation.cluster:016x}")
                await self._runner.start(await directory.open_log())

    async def _request_invitation(
        self, members: Members, joining: Joining, succession: Succession | None = None
    ) -> Invitation:
        """Ask a running cluster to add this node, retrying until it does.

        Raises:
            CannotJoin: the cluster rejects this node.
        """
        options = self._context.options
        return await join(
            members,
            self._member,
            machine=options.machine.name,
            can=options.can,
            runtime=runtime_versions(),
            learner=joining.learner,
            replaces=joining.replaces,
            on_wait=lambda reason: self._report_problem(f"has not joined yet: {reason}"),
            load_class=lambda listed: self._context.run_blocking(lambda: options.class_of(listed)),
            choose_changes=None if succession is None else succession.changes,
        )

    def _report_problem(self, problem: str) -> None:
        if problem != self.problem:
            self._context.log(problem)
        self.problem = problem

    async def close(self) -> None:
        """Cancel any attempt to join or form a cluster."""
        if self._join_task is not None:
            self._join_task.cancel()
            await asyncio.wait([self._join_task])
