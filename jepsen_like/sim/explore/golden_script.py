"""Conversion of an explorer path into a golden script, so that a finding can be kept as a regression test.

The explorer is the model checker, and a path is the sequence of actions that led to a violation. A golden script is
a text scenario for a cluster, stored with its expected output (see `tests/golden`).

`golden_script` converts a whole path. `ScriptWriter` performs each action and yields its script lines.
"""

from collections.abc import Iterator, Sequence

from jepsen_like.sim.explore.action import Action, Kind
from jepsen_like.sim.explore.nodes.node import Node
from jepsen_like.sim.explore.nodes.step import NodeInput, first_node
from jepsen_like.sim.explore.scope import Scope
from jepsen_like.sim.explore.space import StateSpace
from jepsen_like.sim.explore.steps import payload
from jepsen_like.sim.notation import KIND_NAMES, membership_text, node_text
from jepsen_like.sim.verdict import Violation
from raftlog.core.entry import Entry
from raftlog.core.ids import NodeId
from raftlog.core.message import (
    HeartbeatAck,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    VoteRequest,
)
from raftlog.core.ready import Fetch
from raftlog.core.roles.candidate import PreCandidate
from raftlog.core.roles.leader import Leader

_TIME_DEPENDENT = (PreVoteRequest, VoteRequest, HeartbeatAck)
"""The message types whose handling depends on the clock, so a script must let time pass before delivering them."""


class ScriptWriter:
    """A translator of actions into script lines. Like a script's network, it keeps every copy of a message in order."""

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self._nodes: dict[NodeId, Node] = {id: first_node(scope, id) for id in scope.nodes}
        self._in_flight: list[Message] = []
        self._proposals = 0

    def opening_lines(self) -> Iterator[str]:
        """Yield the script lines that set up the cluster and its initial logs."""
        scope = self._scope
        settings = "election_timeout=1000h heartbeat=1s"
        if scope.max_append < 1 << 18:
            settings += f" max_append={scope.max_append}"
        yield f"cluster {membership_text(scope.membership).replace(';', ' ')} {settings}"
        for id, past in zip(scope.nodes, scope.pasts, strict=False):
            log = "".join(f" {index}@{term}" for index, term in enumerate(past.log, 1))
            vote = "" if past.vote is None else f" vote={node_text(past.vote)}"
            if log or past.term:
                yield f"prepare {node_text(id)}{log} term={past.term}{vote} commit={past.commit}"
        if scope.disk != "prompt":
            yield from (f"hold-disk {node_text(id)}" for id in scope.nodes)
        if scope.snapshots:
            yield from (f"hold-fetch {node_text(id)}" for id in scope.nodes)

    def action_lines(self, action: Action) -> Iterator[str]:
        """Perform one action, and yield the script lines that reproduce it."""
        name = node_text(action.node)
        match action.kind:
            case Kind.DELIVER | Kind.AGAIN:
                assert action.message is not None
                yield from self._delivery_lines(action.message, again=action.kind is Kind.AGAIN)
            case Kind.DROP:
                assert action.message is not None
                yield f"drop {self._message_text(action.message)}"
                self._in_flight.remove(action.message)
            case Kind.TIMEOUT:
                yield from self._timeout_lines(action.node)
            case Kind.HEARTBEAT:
                yield from ("elapse 3s", f"tick {name}")
                yield from self._perform(action.node, NodeInput.heartbeat)
            case Kind.PROPOSE:
                command = payload(self._proposals)
                self._proposals += 1
                yield f"propose {name} {command.decode()}"
                yield from self._perform(action.node, lambda turn: turn.propose(command))
            case Kind.READ:
                yield f"read {name}"
                yield from self._perform(action.node, NodeInput.read)
            case Kind.CHANGE:
                yield from ("elapse 3s", f"change {name} {' '.join(action.change)} force")
                yield from self._perform(action.node, lambda turn: turn.change(action.change))
            case Kind.SNAPSHOT:
                index = self._nodes[action.node].core.state.applied
                yield from (f"snapshot {name}", f"compact {name} {index}")
                yield from self._perform(action.node, NodeInput.snapshot)
            case Kind.FETCH:
                yield f"fetch {name}"
                yield from self._perform(action.node, lambda turn: turn.fetched(self._fetched(turn.fetch)))
            case Kind.SYNC:
                yield f"sync {name}"
                yield from self._perform(action.node, NodeInput.sync)
            case Kind.CRASH:
                keeping = f" keeping {action.keeping}" if action.keeping else ""
                yield from (f"crash {name}{keeping}", f"restart {name}", "elapse 3s")
                if self._scope.disk != "prompt":
                    yield f"hold-disk {name}"
                if self._scope.snapshots:
                    yield f"hold-fetch {name}"
                yield from self._perform(action.node, lambda turn: turn.crash(action.keeping))

    def _fetched(self, fetch: Fetch | None) -> tuple[Entry, ...]:
        assert fetch is not None, "no fetch is in progress"
        return self._nodes[fetch.peer].store.snapshot

    def _timeout_lines(self, id: NodeId) -> Iterator[str]:
        name = node_text(id)
        if isinstance(self._nodes[id].core.role, Leader):
            yield from ("elapse 2000h", f"tick {name}")
            yield from self._perform(id, NodeInput.time_out)
            if self._scope.pre_vote == "messages":
                return
        before = len(self._in_flight)
        yield f"campaign {name}"
        yield from self._perform(id, NodeInput.time_out)
        if self._scope.pre_vote == "messages":
            return
        requests = [sent for sent in self._in_flight[before:] if isinstance(sent, PreVoteRequest)]
        before = len(self._in_flight) - len(requests)
        for request in requests:
            yield from self._delivery_lines(request)
        answers = [sent for sent in self._in_flight[before:] if isinstance(sent, PreVoteResponse)]
        for answer in sorted(answers, key=lambda sent: not sent.granted):
            if isinstance(self._nodes[id].core.role, PreCandidate):
                yield from self._delivery_lines(answer)

    def _delivery_lines(self, message: Message, *, again: bool = False) -> Iterator[str]:
        if isinstance(message, _TIME_DEPENDENT):
            yield "elapse 3s"
        yield f"{'duplicate' if again else 'deliver'} {self._message_text(message)}"
        if not again:
            self._in_flight.remove(message)
        yield from self._perform(message.to, lambda turn: turn.deliver(message))

    def _message_text(self, message: Message) -> str:
        """Return the text by which a script selects a message in flight.

        The text names the message's type and link and, unless the message is the oldest match, its ordinal.
        """
        alike = [
            sent
            for sent in self._in_flight
            if (type(sent), sent.sender, sent.to) == (type(message), message.sender, message.to)
        ]
        at = alike.index(message)
        suffix = f" {ordinal(at + 1)}" if at else ""
        return f"{KIND_NAMES[type(message)]} {node_text(message.sender)}->{node_text(message.to)}{suffix}"

    def _perform(self, id: NodeId, apply_input: object) -> Iterator[str]:
        """Apply one input to a node, and yield a `sync` line for each write that completed by itself."""
        turn = NodeInput(self._nodes[id], self._scope.disk)
        assert callable(apply_input)
        apply_input(turn)
        self._nodes[id] = turn.end()
        self._in_flight += turn.sent
        if self._scope.disk != "prompt":
            yield from [f"sync {node_text(id)}"] * turn.syncs


def ordinal(number: int) -> str:
    """Format a number as an English ordinal: 1st, 2nd, 3rd, 4th, ..."""
    endings = {1: "st", 2: "nd", 3: "rd"}
    return f"{number}{'th' if number in (11, 12, 13) else endings.get(number % 10, 'th')}"


def golden_script(scope: Scope, path: Sequence[Action], title: str) -> str:
    """Return a golden script that plays a path up to the violation. `pytest --rewrite` records the expected output.

    If two leaders outlive a third node's election timeout, the script's times differ from the explored times, and
    the script may take another course.
    """
    writer = ScriptWriter(scope)
    blocks = [list(writer.opening_lines())]
    space = StateSpace(scope)
    space.start()
    for action in (*space.opening_actions, *path):
        lines = [f"# {action}"]
        blocks.append(lines)
        try:
            lines.extend(writer.action_lines(action))
        except Violation:
            break
        except Exception:  # noqa: BLE001 - the core has failed, which is what the path leads to
            break
    return "\n\n".join("\n".join(block) for block in ([f"# {title}"], *blocks)) + "\n"
