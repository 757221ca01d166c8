"""`HeartbeatCoalescer`: sends the heartbeats of all idle groups, and their responses, in one frame per peer.

Each heartbeat names its group, term and round, so followers notice when a node stops leading one group, whatever
else it sends. Coalesced heartbeats need no run of a replica. Responses wait for the node's own next heartbeats,
because a packet costs more than the heartbeats of many groups; the leader just sees a slow response.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.core.settings import Settings, next_aligned_heartbeat
from raftlog.node.context import NodeContext
from raftlog.node.replica import Replica
from raftlog.transport.peer.port import Pulses


class HeartbeatCoalescer:
    """Sends and receives one node's coalesced heartbeats. The Raft core decides when a group may use them."""

    def __init__(self, node: NodeContext, replicas: Mapping[GroupId, Replica], settings: Settings) -> None:
        self._node = node
        self._replicas = replicas
        self._settings = settings
        self._beats: defaultdict[NodeId, list[int]] = defaultdict(list)
        self._revocable: defaultdict[NodeId, list[int]] = defaultdict(list)
        self._responses: defaultdict[NodeId, list[int]] = defaultdict(list)
        self._responses_due: Micros | None = None

    def try_heartbeat(self, group: GroupId, now: Micros) -> bool:
        """Queue a coalesced heartbeat for a group whose deadline has passed. Return False if it needs a full run."""
        replica = self._replicas.get(group)
        if (
            replica is None
            or now < replica.raft.deadline
            or not _is_quiescent(replica)
            or replica.has_due_sessions(now)
        ):
            return False
        if not (round := replica.raft.begin_coalesced_heartbeat(now)):
            return False
        for peer in replica.raft.state.peers:
            self._beats[peer] += group, replica.raft.state.term, round
            if replica.raft.is_heartbeat_revocable:
                self._revocable[peer].append(group)
        self._node.scheduler.set_deadline(group, replica.deadline, now)
        return True

    def send(self, now: Micros) -> None:
        """Send the queued heartbeats with any queued responses, or the responses alone once they are due."""
        if not self._beats and (self._responses_due is None or now < self._responses_due):
            return
        beats, answers, span = self._beats, self._responses, self._settings.vote_span
        for peer in sorted({*beats, *answers}):
            parts = (tuple(queued.pop(peer, ())) for queued in (beats, answers, self._revocable))
            self._node.send(Pulses(span, *parts), peer)
        self._responses_due = None

    def receive(self, peer: NodeId, pulses: Pulses) -> None:
        """Pass each heartbeat and response in a frame to its group's core, and queue the responses."""
        now = self._node.clock.monotonic()
        for replica, term, round in self._rows(pulses.answers):
            replica.raft.coalesced_heartbeat_acked(peer, term, round, now)
            if replica.raft.has_ready:  # it has confirmed a read
                replica.context.schedule_run()
        revocable = set(pulses.revocable)
        for replica, term, round in self._rows(pulses.beats):
            accepted = _is_quiescent(replica) and replica.raft.coalesced_heartbeat_received(
                peer, term, round, pulses.vote_span, now, revocable=replica.group in revocable
            )
            self._responses[peer] += replica.group, term, round if accepted else 0
            if accepted:
                self._node.scheduler.set_deadline(replica.group, replica.deadline, now)
            else:
                self._responses_due = now
        if self._responses_due is None and self._responses:
            interval = self._settings.idle_heartbeat
            has_own_beats = any(replica.raft.leads for replica in self._replicas.values())
            self._responses_due = next_aligned_heartbeat(now, interval) if has_own_beats else now
        self.send(now)

    def _rows(self, numbers: Sequence[int]) -> Iterator[tuple[Replica, int, int]]:
        for group, term, round in zip(numbers[::3], numbers[1::3], numbers[2::3], strict=True):
            if (replica := self._replicas.get(GroupId(group))) is not None:
                yield replica, term, round


def _is_quiescent(replica: Replica) -> bool:
    """Return whether the replica has no pending work that needs full runs, such as callers that may time out."""
    return replica.idle and not replica.apply_queue.running and not replica.apply_queue.needs_rebuild
