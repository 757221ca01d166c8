"""The client's side of witnessed reads in the core tier: the choice of witnesses, and their probes.

Only the leader counts witnesses, so a read must be safe whichever nodes a client names. These clients therefore also
name learners, non-members, the leader, and one node several times.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from jepsen_like.sim.core.clients.requests import Done, Rejected, Request, Response
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.environment.network import MAX_DUPLICATE_DELAY
from jepsen_like.sim.core.nodes.host import Host
from jepsen_like.sim.invariants import safety
from raftlog.core.ids import Index, NodeId
from raftlog.core.witnesses import Witnesses

_TROUBLE_SHARE = 0.02
"""The probability of each of loss, delay and duplication, for a probe and for its response."""


@dataclass(slots=True)
class _Attempt:
    """A witnessed read that waits for the leader's result, for confirmations, or for both."""

    request: Request
    witnesses: Witnesses
    committed: Index
    """The number of committed entries when the read began."""
    unconfirmed: set[NodeId]
    result: Done | None = None


class WitnessedReads:
    """A filter between the network and the clients, which holds a result back until all its witnesses have confirmed.

    A read with a witness that does not confirm looks rejected, and a read with a silent witness times out.
    """

    def __init__(self, context: CoreContext, deliver: Callable[[Request, Response], None]) -> None:
        self._context = context
        self._deliver = deliver
        self._random = context.plan.random("witnesses")
        self._share = context.plan.workload.witnessed or 0.0
        self._choices: dict[int, Witnesses] = {}
        """Each client's last choice of witnesses."""
        self._attempts: dict[tuple[int, int], _Attempt] = {}
        """The open reads by client and attempt number."""

    def choose(self, client: int) -> Witnesses | None:
        """Return the witnesses for a new read, which may be outdated or arbitrary, or None for an ordinary read."""
        random, hosts = self._random, self._context.hosts
        if random.random() >= self._share:
            return None
        cores = [host.process.core for host in hosts.values() if host.process is not None]
        leaders = [core for core in cores if core.leads]
        if not leaders:
            return None
        if random.random() < 0.8:
            leader = random.choice(leaders)
            offer = leader.role.offer_witnesses()
            if offer is not None and random.random() < 0.5:
                nodes = random.sample(offer.nodes, (len(offer.nodes) + 1) // 2)
                self._choices[client] = replace(offer, nodes=tuple(nodes))
            else:
                # Nodes that still follow a deposed leader are the most dangerous choice.
                loyal = [
                    core.state.node for core in cores if core.leader == leader.state.node and not core.leads
                ]
                pool = loyal if loyal and random.random() < 0.7 else list(hosts)
                nodes = random.choices(pool, k=random.randrange(4))
                self._choices[client] = Witnesses(leader.state.term, leader.state.node, tuple(nodes))
        return self._choices.get(client)

    def begin(self, request: Request, witnesses: Witnesses) -> None:
        """Probe the witnesses of a request that is being sent."""
        attempt = _Attempt(request, witnesses, len(self._context.checks.safety.log), set(witnesses.nodes))
        self._attempts[request.client, request.number] = attempt
        for node in witnesses.nodes:
            host = self._context.hosts[node]
            self._send(f"c{request.client}", host.name, partial(self._receive_probe, attempt, host))

    def receive(self, request: Request, response: Response) -> None:
        """Pass a node's response to its client, unless the response depends on missing confirmations."""
        if request.witnessed_index is None or not isinstance(response, Done):
            self._attempts.pop((request.client, request.number), None)
            self._deliver(request, response)
        elif attempt := self._attempts.get((request.client, request.number)):
            attempt.result = response
            self._finish_if_confirmed(attempt)

    def _send(self, origin: str, target: str, arrive: Callable[[], None]) -> None:
        context, random = self._context, self._random
        link = context.network.link(origin, target)
        if link.cuts or random.random() < _TROUBLE_SHARE:
            context.counts["effect/probe-lost"] += 1
            return
        due = context.timeline.now + context.network.client_delay(link)
        if random.random() < _TROUBLE_SHARE:
            context.counts["effect/probe-doubled"] += 1
            context.timeline.at(due + random.randrange(MAX_DUPLICATE_DELAY), arrive)
        if random.random() < _TROUBLE_SHARE:
            context.counts["effect/probe-delayed"] += 1
            due += random.randrange(context.plan.settings.election_timeout)
        context.timeline.at(due, arrive)

    def _receive_probe(self, attempt: _Attempt, host: Host) -> None:
        process, trace, client = host.process, self._context.trace, f"c{attempt.request.client}"
        if process is not None and (process.paused or process.hung):
            process.unread.append((self._receive_probe, (attempt, host)))
            return
        confirms = False
        if process is not None:
            expected = attempt.witnesses.confirmation_by(host.id, process.core.state.group)
            confirms = process.core.role.confirmation() == expected
        trace.event("probe", host.id, client, confirms)
        if trace.watch is not None:
            verb = "confirms" if confirms else "does not confirm"
            leader = f"n{attempt.witnesses.leader}@{attempt.witnesses.term}"
            trace.describe(host.name, "event", f"{host.name} {verb} {leader} for {client}")
        self._send(host.name, client, partial(self._receive_report, attempt, host.id, confirms=confirms))

    def _receive_report(self, attempt: _Attempt, node: NodeId, *, confirms: bool) -> None:
        request = attempt.request
        if (request.client, request.number) not in self._attempts:
            return
        if confirms:
            attempt.unconfirmed.discard(node)
            self._finish_if_confirmed(attempt)
        else:
            self._context.counts["event/witness-declined"] += 1
            self.receive(request, Rejected(None))

    def _finish_if_confirmed(self, attempt: _Attempt) -> None:
        request = attempt.request
        if attempt.result is None or attempt.unconfirmed:
            return
        assert request.witnessed_index is not None, "a result that needs no witnesses was held back"
        del self._attempts[request.client, request.number]
        safety.witnessed_read_sees_committed(attempt.witnesses, request.witnessed_index, attempt.committed)
        self._context.counts["event/witnessed-read"] += 1
        self._deliver(request, attempt.result)
