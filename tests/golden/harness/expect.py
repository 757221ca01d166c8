"""The `expect` lines of golden scripts, which assert facts about the cluster."""

import operator
from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

from jepsen_like.sim.notation import KINDS, entry_text, membership_text, node, node_text, span_text
from raftlog.core.ids import EntryId, NodeId
from raftlog.core.ready import Event, MessageRefused, PeerImpaired, SnapshotContradicts
from raftlog.core.status import Status
from tests.golden.harness.cluster import ScriptedCluster
from tests.golden.harness.network import selection
from tests.golden.harness.server import Server

_COMPARISONS = {"<=": operator.le, ">=": operator.ge}
_ROLES = ("leader", "follower", "candidate", "pre-candidate")
_CONDITIONS = ("full", "slow", "impaired", "fenced")
_INDEXES = ("term", "committed", "applied", "durable", "snapshot")
_MODES = ("probe", "replicate", "snapshot")
E = TypeVar("E", bound=Event)


class Expectations:
    """Checks one `expect` line; a failure is an AssertionError that shows the actual state.

    ==========================================  =======================================================
    `n1 leader term 2`                          any of: role, `term N`, `vote n2|none`, `follows n2|none`,
                                                `last 3@2`, `committed N`, `applied N`, `durable N`, `snapshot N`
    `n1 log 1@1 2@1=x`                          n1's whole written log
    `n1 disk term 2 vote n1 last 3@2`           n1's durable state
    `n1 membership voters=n1,n2;learners=n3`    the membership in force
    `n1 member`, `n1 non-member`                whether a membership that may be in force includes n1
    `n1 outdated [words]`                       n1's release is too old for the group (the reason contains the words)
    `change begun|refused unsafe`               the answer to the last request for a change
    `transfer begun|refused`                    the answer to the last request for a transfer
    `n1 transfers to n2|none`                   the target of n1's leadership transfer
    `n1 peer n2 replicate match 3 next 4`       the leader's progress of a follower
    `n1 fetches 3@2|nothing`                    the snapshot that n1 is fetching
    `n1 base 3@2`                               the entry up to which n1's log is compacted
    `n1 impaired`                               n1 has lost entries that it had acknowledged
    `n1 fenced [words]`                         n1 is fenced for a wrong state (the reason contains the words)
    `n1 disputed`, `n1 not disputed`            n1 hides a state that differs from its leader's
    `n1 full`, `n1 slow`                        n1's disk has no space, or is far slower than others
    `n1 not impaired`                           likewise for outdated, fenced, full and slow
    `n1 differs n2 3..7`, `n1 differs none`     nodes known to have diverged, and between which indexes
    `n1 contradicts [words]`                    n1 has rejected a fetched snapshot (the reason contains the words)
    `n1 refused n2 [words]`                     n1 has rejected a message of n2 (the reason contains the words)
    `n1 impaired n2`                            n1 cannot replicate to n2
    `n1 down`
    `read n1 2 open|refused|answered [at 5]`    read number 2 of n1 (of its last process that had one)
    `no leader`, `one leader [within 20 timeouts]`, `leader n2 within 20 timeouts`
    `converged [within 3 timeouts]`             one leader; all running members have the same state
    `deadlines differ`                          no two nodes have the same deadline
    `messages [kind] <= 12`                     sent since the last `count`
    `entries <= 12`                             copies of entries sent since the last `count`
    `under-way [kind] [n1->n2] 2`               messages on the network
    ==========================================  =======================================================
    """

    def __init__(self, cluster: ScriptedCluster, answers: Mapping[str, str]) -> None:
        """Keep the cluster, and in `answers` the outcomes of the latest `change` and `transfer` requests."""
        self._cluster = cluster
        self._answers = answers

    def check(self, words: tuple[str, ...]) -> None:
        """Check the words of one line."""
        match words:
            case ("no", "leader"):
                _hold(not self._leaders(), f"leaders: {self._leaders()}")
            case ("one", "leader", *within):
                self._eventually(within, self._one_leader)
            case ("leader", name, *within):
                self._eventually(within, lambda: self._leaders() == [node(name)])
            case ("converged", *within):
                self._eventually(within, self._converged)
            case ("read", name, number, *expected):
                reads = [read.outcome for read in self._cluster.reads.values() if read.node == node(name)]
                outcome = reads[int(number) - 1]
                _hold(" ".join(expected) in (outcome, outcome.split()[0]), f"the read is {outcome}")
            case ("deadlines", "differ"):
                due = [self._cluster.core(at).deadline for at in self._cluster.up]
                _hold(len(set(due)) == len(due), f"deadlines: {due}")
            case ("entries", "<=", number):
                sent = self._cluster.network.entries
                _hold(sent <= int(number), f"{sent} copies of entries were sent")
            case (("change" | "transfer") as request, *expected):
                _equal(f"the {request}", self._answers[request], " ".join(expected))
            case ("messages", *which, number):
                self._messages(which, int(number))
            case ("under-way", *which, number):
                selected = list(self._cluster.network.select(selection(which)[0]))
                _equal("the number under way", len(selected), number)
            case (name, *rest):
                self._node(name, rest)
            case _:
                raise ValueError("expect what?")

    # -- one node

    def _node(self, name: str, words: list[str]) -> None:
        server = self._server(name)
        match words:
            case ("down",):
                _hold(server.core is None, f"{name} is up")
            case ("log", *entries):
                _equal("its log", " ".join(map(entry_text, server.store.written.entries)), " ".join(entries))
            case ("base", text):
                _equal("the entry before its log", server.store.written.base.last, text)
            case ("disk", *rest):
                disk = server.store.durable
                term, vote = disk.hard_state.term, node_text(disk.hard_state.vote)
                _compare(rest, {"term": term, "vote": vote, "last": disk.last}, {})
            case ("fetches", what):
                _equal("its fetch", "nothing" if server.fetch is None else server.fetch.last, what)
            case ("disputed",) | ("not", "disputed"):
                _equal("its dispute", server.running.state.is_disputed, str(words[0] != "not"))
            case ("impaired", peer):
                peers = [event.peer for event in self._events(name, PeerImpaired)]
                _hold(node(peer) in peers, f"it cannot serve {peers}")
            case ("contradicts", *reason):
                reasons = [event.reason for event in self._events(name, SnapshotContradicts)]
                _hold(any(" ".join(reason) in each for each in reasons), f"it refused: {reasons}")
            case ("refused", sender, *reason):
                refused = [(event.sender, event.reason) for event in self._events(name, MessageRefused)]
                found = [each for at, each in refused if at == node(sender)]
                _hold(any(" ".join(reason) in each for each in found), f"it refused: {refused}")
            case _:
                self._status(server.running.status(), words)

    def _status(self, status: Status, words: list[str]) -> None:
        match words:
            case ("transfers", "to", target):
                _equal("its target", node_text(status.transferring), target)
            case (("member" | "non-member") as expected,):
                _equal("it", "member" if status.is_member else "non-member", expected)
            case ("membership", text):
                _equal("its membership", membership_text(status.membership), text)
            case ("differs", *expected):
                others = [f"{node_text(each.node)} {each.first}..{each.last}" for each in status.differs]
                _equal("what differs", ", ".join(others) or "none", " ".join(expected))
            case ("peer", name, *rest):
                peer = next(peer for peer in status.peers if peer.id == node(name))
                states = {mode: peer.mode == mode for mode in _MODES} | {"full": peer.full}
                _compare(rest, {"match": peer.match, "next": peer.next}, states)
            case ("outdated", *reason) if reason:
                _hold(" ".join(reason) in status.lacks, f"it lacks {status.lacks!r}")
            case ("fenced", *reason) if reason:
                _hold(" ".join(reason) in status.fenced, f"it is fenced: {status.fenced!r}")
            case _:
                facts = {name: getattr(status, name) for name in _INDEXES} | {
                    "follows": node_text(status.leader),
                    "vote": node_text(status.vote),
                    "last": EntryId(status.runs[-1].term, status.last),
                }
                states = {name: bool(getattr(status, name)) for name in _CONDITIONS} | {
                    "outdated": bool(status.lacks)
                }
                _compare(words, facts, states | {role: status.role == role for role in _ROLES})

    def _server(self, name: str) -> Server:
        return self._cluster.servers[node(name)]

    def _events(self, name: str, kind: type[E]) -> list[E]:
        return [event for at, event in self._cluster.events if at == node(name) and isinstance(event, kind)]

    def _messages(self, which: Sequence[str], number: int) -> None:
        counts = self._cluster.network.counts
        kinds = [KINDS[word] for word in which if word not in _COMPARISONS]
        total = sum(counts[kind] for kind in kinds or counts)
        holds = _COMPARISONS.get(which[-1] if which else "", operator.eq)
        _hold(holds(total, number), f"{total} messages were sent: {dict(counts)}")

    # -- the whole cluster

    def _leaders(self) -> list[NodeId]:
        return [at for at in self._cluster.up if self._cluster.core(at).leads]

    def _one_leader(self) -> bool:
        """Return whether exactly one running node leads and a quorum follows that node."""
        if len(self._leaders()) != 1:
            return False
        leader = self._leaders()[0]
        quorum = self._cluster.core(leader).status().membership.quorum
        cores = {at: self._cluster.core(at) for at in self._cluster.up}
        return quorum.agrees(lambda at: at in cores and cores[at].leader == leader)

    def _converged(self) -> bool:
        if not self._one_leader():
            return False
        statuses = [self._cluster.core(at).status() for at in self._cluster.up]
        return (
            len({(status.applied, status.committed, status.last, status.digest) for status in statuses}) == 1
        )

    def _eventually(self, within: list[str], fact: Callable[[], bool]) -> None:
        timeouts = int(within[1]) if within else 0
        start, timeout = self._cluster.now, self._cluster.settings.election_timeout
        for _ in range(timeouts * 10):
            if fact():
                return
            self._cluster.wait(timeout // 10)
        _hold(fact(), f"not after {span_text(self._cluster.now - start)}: {self._picture()}")

    def _picture(self) -> str:
        statuses = [self._cluster.core(at).status() for at in self._cluster.up]
        return "; ".join(
            f"n{s.node}@{s.term} {s.role} last {s.last} committed {s.committed} applied {s.applied}"
            for s in statuses
        )


def _hold(fact: bool, instead: str) -> None:
    assert fact, instead


def _equal(what: str, actual: object, expected: str) -> None:
    _hold(str(actual) == expected, f"{what} is {actual}")


def _compare(words: Sequence[str], facts: Mapping[str, object], states: Mapping[str, bool]) -> None:
    """Check a list of assertions: `NAME VALUE` for one of `facts`, and `NAME` or `not NAME` for one of `states`."""
    rest = iter(words)
    for word in rest:
        if word in facts:
            _equal(f"its {word}", facts[word], next(rest))
        else:
            state = next(rest) if word == "not" else word
            _hold(states[state] == (word != "not"), f"{state} is {states[state]}")
