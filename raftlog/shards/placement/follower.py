"""`PlacementFollower`: changes a placed group's membership to its wanted nodes, and confirms the result."""

from collections.abc import Callable
from functools import partial

from raftlog.core.group_list import GroupList
from raftlog.core.ids import EntryId, Micros
from raftlog.core.membership import Membership
from raftlog.core.placement import FinishedMove, Placement
from raftlog.machine.result import Result
from raftlog.node.membership_sync import MembershipFollower
from raftlog.node.replica import Replica
from raftlog.transport.client.consistency import Level
from raftlog.transport.peer.port import Transport


class PlacementFollower(MembershipFollower):
    """Makes the wanted nodes the only members of a placed group, while this node leads the group.

    Nodes delete replicas because of `finished`, so no leader may step towards an earlier placement afterwards. A
    leader therefore confirms its leadership after it has learned the placement. Every later leader reads group 0
    within its own term before it proposes a change, and so knows that placement too.

    A group without a placement follows the cluster's members. It may get a placement during any such read.
    """

    def __init__(
        self, replica: Replica, first: Replica, latest_list: Callable[[], GroupList], transport: Transport
    ) -> None:
        super().__init__(replica, first)
        self._transport = transport
        self._latest_list = latest_list
        self._cached_wanted: tuple[object, Membership] = None, replica.membership
        """The inputs and the value of `_wanted`, which every full run reads."""
        self._confirming = False
        self._next_request: Micros = 0
        self.finished: FinishedMove | None = None

    def follow(self, now: Micros) -> None:
        """Start the next step of a move, or confirm that the move has finished."""
        super().follow(now)
        if self._is_unplaced:
            return
        raft = self._replica.raft
        raft.constrain(cut_off=self._is_cut_off())
        if not raft.leads or now < self._next_request:
            return
        # With a hanging disk this node learns of no move, and the leader of an idle group has no write that fails.
        if self._meta_replica.raft.state.disk.stalled(now):
            self._replica.transfer.request(None, lambda outcome: None, now)
        elif not self._confirming and (placement := self._reached_placement()) is not None:
            self._confirming = True
            on_read = partial(self._on_confirmed, placement, self._replica.raft.leadership)
            self._replica.reads.read(Level.LINEARIZABLE, on_read)
        else:
            return
        # Either request may be rejected at once, and with a full disk every run calls this method again.
        self._next_request = now + raft.state.settings.heartbeat
        self._replica.context.schedule_run()

    @property
    def _is_unplaced(self) -> bool:
        listed = self._latest_list().find(self._replica.group)
        return listed is not None and listed.placement is None

    @property
    def _wanted(self) -> Membership:
        own, cluster = self._replica.membership, super()._wanted
        if (placement := self._latest_list().placement_of(self._replica.group)) is None:
            return cluster if self._is_unplaced else own  # or else the group was removed
        if (inputs := (own, cluster, placement.wanted)) != self._cached_wanted[0]:
            # A former member of the cluster stays until the placer has chosen its successor.
            members = [
                member for node in placement.wanted if (member := cluster.member(node) or own.member(node))
            ]
            is_complete = len(members) == len(placement.wanted)
            self._cached_wanted = inputs, Membership.of_voters(members) if is_complete else own
        return self._cached_wanted[1]

    @property
    def _may_skip_read(self) -> bool:
        """Whether this node is the only voter, so that no other node can have confirmed a later placement."""
        return self._replica.raft.state.only_voter or self._is_unplaced

    def _is_cut_off(self) -> bool:
        """Return whether this node is receiving the replica, and reaches no majority of the wanted nodes.

        The leader knows only whom it reaches itself. If it gave its own vote to such a node, the group might be left
        with two running voters that cannot elect each other.
        """
        node, placement = self._replica.raft.state.node, self._latest_list().placement_of(self._replica.group)
        if placement is None or not placement.is_moving or node not in placement.incoming:
            return False
        return 2 * len({node, *self._transport.connected}.intersection(placement.wanted)) <= len(
            placement.wanted
        )

    def _reached_placement(self) -> Placement | None:
        """Return the placement if this leader has committed its membership, and has not confirmed that yet."""
        raft, group = self._replica.raft, self._replica.group
        placement = self._latest_list().placement_of(group) if raft.leads else None
        # An only voter may act without reading group 0, so it must still know the placement after a restart. Other
        # leaders do not wait for the stored list, which a full disk would block.
        if placement is not None and self._may_skip_read:
            placement = self._replica.context.wal.listed.placement_of(group)
        if (
            placement is None
            or not placement.is_moving
            or (self.finished and self.finished.epoch == placement.epoch)
        ):
            return None
        newest = raft.state.memberships[-1]
        is_reached = newest.membership.ids == newest.membership.voters == placement.wanted
        is_committed = newest.index <= raft.state.committed and not newest.membership.joint
        # The match index of a departing member must not carry over to a new replica on the same node.
        return placement if is_reached and is_committed and not raft.role.departing_members else None

    def _on_confirmed(self, placement: Placement, leadership: object, rejection: Result | None) -> None:
        self._confirming, raft = False, self._replica.raft
        if rejection is None and raft.leadership is leadership and self._reached_placement() == placement:
            # A leader serves reads only after it has committed an entry of its own term.
            self.finished = FinishedMove(placement.epoch, EntryId(raft.state.term, raft.state.committed))
