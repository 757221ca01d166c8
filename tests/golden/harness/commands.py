"""The commands of golden scripts. Each is a `do_` method of `Commands`, whose docstring shows the syntax."""

import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from datetime import timedelta
from itertools import islice
from typing import Any

from jepsen_like.sim.core.environment.disk import SimulatedDisk
from jepsen_like.sim.disk_image import DiskImage
from jepsen_like.sim.notation import (
    KINDS,
    SWITCH,
    changes,
    entry,
    entry_text,
    membership,
    node,
    node_text,
    nodes,
    pop_versions,
    position,
    span,
)
from raftlog.core.entry import Entry
from raftlog.core.ids import NOTHING, NodeId
from raftlog.core.membership import MembershipAt
from raftlog.core.message import AppendRequest, Message
from raftlog.core.persistent_state import HardState, SnapshotMeta
from raftlog.core.raft import Raft
from raftlog.core.ready import (
    Busy,
    ChangeRefused,
    Missing,
    NoSpace,
    NotLeader,
    Proposed,
    TransferBegun,
    TransferRefused,
)
from raftlog.core.settings import Settings
from raftlog.core.status import Status
from tests.golden.harness.cluster import GROUP, ScriptedCluster
from tests.golden.harness.expect import Expectations
from tests.golden.harness.network import link_of, selection
from tests.golden.harness.server import Server, Work

_ORDINAL = re.compile(r"\d+(st|nd|rd|th)")
_SIZES = frozenset({"max_append", "max_inflight", "max_unapplied", "max_recent"})
_GROUPS = frozenset({"voters", "outgoing", "learners", "preferred"})
_SPANS = frozenset({"election_timeout", "heartbeat"})

_FIELDS: dict[str, Callable[[str], Any]] = dict.fromkeys(("last", "prev", "hint", "committed"), position) | {
    "granted": "yes".__eq__,
    "transfer": "yes".__eq__,
}
"""Parsers for the message fields that are not integers."""
_DEFAULTS = {"heartbeat": {"vote_span": 1_000_000}, "heartbeat-ack": {"applied": 0, "digest": 0}}


class Commands:
    """Runs the lines of one script against a cluster, and collects the output."""

    def __init__(self) -> None:
        self._lines: list[str] = []
        self._quiet = False
        self._cluster: ScriptedCluster | None = None
        self._answers: dict[str, str] = {}
        """The outcomes of the latest `change` and `transfer` requests."""

    def run(self, line: str) -> None:
        """Run one line."""
        words = line.partition(" #")[0].split()
        if not words or words[0].startswith("#"):
            return
        command = getattr(self, "do_" + words[0].replace("-", "_"), None)
        if command is None:
            raise ValueError(f"unknown command {words[0]!r}")
        command(*words[1:])

    def recorded(self) -> list[str]:
        """Return and clear the output collected since the last call."""
        lines, self._lines = self._lines, []
        return lines

    @property
    def cluster(self) -> ScriptedCluster:
        """The cluster of the script."""
        if self._cluster is None:
            raise ValueError("a script begins with `cluster`")
        return self._cluster

    def _record(self, topic: str, line: str) -> None:
        if not (self._quiet and topic in ("message", "disk", "commit")):
            self._lines.append(line)

    def _server(self, name: str) -> Server:
        return self.cluster.servers[node(name)]

    def _input(self, name: str) -> AbstractContextManager[Raft]:
        """Return a context manager that yields the named node's core for one input."""
        return self.cluster.input(node(name))

    # -- the cluster and its logs

    def do_cluster(self, *words: str) -> None:
        """`cluster voters=n1..n5 learners=n6 preferred=n2 non-members=n7 heartbeat=9ms max_append=9 seed=3 level=2`.

        Create the cluster. Time stands still unless the script advances it, so thrifty replication, which delays
        appends to some followers, is off unless the script says `thrifty=yes`.
        """
        groups = [word for word in words if word.partition("=")[0] in _GROUPS]
        knobs = dict(word.split("=", 1) for word in words if word not in groups)
        non_members = nodes(knobs.pop("non-members", ""))
        seed, clock = int(knobs.pop("seed", "0")), span(knobs.pop("clock", "10s"))
        versions, thrifty = pop_versions(knobs), knobs.pop("thrifty", "no") == "yes"
        numbers = {name: int(knobs.pop(name)) for name in sorted(_SIZES & knobs.keys())}
        spans = {
            name: timedelta(microseconds=span(knobs.pop(name))) for name in sorted(_SPANS & knobs.keys())
        }
        if knobs:
            raise ValueError(f"unknown setting {', '.join(sorted(knobs))}")
        self._cluster = ScriptedCluster(
            membership(groups),
            non_members=non_members,
            settings=Settings(**numbers, **spans, thrifty=thrifty),
            versions=versions,
            seed=seed,
            now=clock,
            record=self._record,
        )

    def do_prepare(self, name: str, *words: str) -> None:
        """`prepare n1 1@1 2@1 3@4 term=5 vote=n2 commit=2 base=1`: restart n1 with this log and hard state."""
        marks = dict(word.split("=", 1) for word in words if "@" not in word)
        history = [entry(word, GROUP) for word in words if "@" in word]
        last_term = history[-1].term if history else 0
        term, commit = int(marks.pop("term", last_term)), int(marks.pop("commit", "0"))
        vote = node(marks.pop("vote")) if "vote" in marks else None
        first = SnapshotMeta(NOTHING, MembershipAt(0, self.cluster.membership))
        image = DiskImage(first, HardState(term, vote, commit), list(history))
        if base := int(marks.pop("base", "0")):
            image.compact_to(image.meta_at(base))
        if marks:
            raise ValueError(f"unknown mark {', '.join(sorted(marks))}")
        self.cluster.prepare(node(name), image, history)

    # -- inputs

    def do_campaign(self, name: str) -> None:
        """`campaign n1`: make n1 campaign now."""
        self.cluster.campaign(node(name))

    def do_constrain(self, name: str, constraint: str) -> None:
        """`constrain n1 holds_log`: set a flag of `Constraints`. `prepared_switch` follows the node's last entry."""
        with self._input(name) as core:
            value = (core.state.log.last, SWITCH) if constraint == "prepared_switch" else True
            core.constrain(**{constraint: value})

    def do_propose(self, name: str, *payloads: str) -> None:
        """`propose n1 x y`: propose two entries. A payload such as `x*30` is repeated 30 times."""
        for text in payloads:
            text, _, times = text.partition("*")
            with self._input(name) as core:
                answer = core.propose((text * int(times or "1")).encode(), self.cluster.now)
            match answer:
                case Proposed(id):
                    self._record("propose", f"{name} takes {text[:24]} as {id}")
                case NotLeader(leader):
                    self._record("propose", _follows(name, leader))
                case Busy():
                    self._record("propose", f"{name} is busy")
                case NoSpace(nodes):
                    full = ", ".join(map(node_text, nodes))
                    self._record("propose", f"{name} refuses {text[:24]}: no space at {full}")

    def do_change(self, name: str, *words: str) -> None:
        """`change n1 add=n4 remove=n2 [expected=7] [force]`: ask n1 for a membership change."""
        marks = [word for word in words if word == "force" or word.startswith("expected=")]
        expected = [int(mark.partition("=")[2]) for mark in marks if mark != "force"]
        wanted = changes([word for word in words if word not in marks])
        with self._input(name) as core:
            answer = core.propose_membership(
                wanted,
                self.cluster.now,
                expected=expected[0] if expected else None,
                force="force" in marks,
            )
        match answer:
            case Proposed(id):
                self._answer("change", "begun", f"{name} begins the change as {id}")
            case NotLeader(leader):
                self._answer("change", "refused", _follows(name, leader))
            case ChangeRefused(reason, says):
                refused = f"refused {reason.value}"
                self._answer("change", refused, f"{name} refuses the change, {reason.value}: {says}")

    def do_transfer(self, name: str, target: str = "") -> None:
        """`transfer n1 [n2]`: ask n1 to transfer its leadership, to n2 or to a target that it chooses."""
        with self._input(name) as core:
            answer = core.transfer(node(target) if target else None, self.cluster.now)
        match answer:
            case TransferBegun(target=chosen):
                self._answer("transfer", "begun", f"{name} begins a transfer to {node_text(chosen)}")
            case NotLeader(leader):
                self._answer("transfer", "refused", _follows(name, leader))
            case TransferRefused(says):
                self._answer("transfer", "refused", f"{name} refuses the transfer: {says}")

    def _answer(self, request: str, answer: str, line: str) -> None:
        self._answers[request] = answer
        self._record(request, line)

    def do_read(self, name: str, how: str = "") -> None:
        """`read n1 [lease]`: begin a linearizable read; reads of one node are numbered from 1."""
        if how not in ("", "lease"):
            raise ValueError(f"a read by {how!r}: say lease, or nothing")
        self.cluster.read(node(name), lease=how == "lease")

    def do_inject(self, kind: str, link: str, *fields: str) -> None:
        """`inject append n1->n2 term=3 prev=4@2 entries=5@3|6@3 commit=9`: put a message on the network."""
        sender, to = link_of(link)
        message = _message(kind, sender, to, dict(field.split("=", 1) for field in fields))
        if isinstance(message, AppendRequest) and all(made.intact() for made in message.entries):
            self.cluster.checker.register_entries(message.entries, message.prev.term)
        self.cluster.network.send(message)

    # -- the network

    def do_deliver(self, *words: str) -> None:
        """`deliver [kind] [n1->n2] [2nd] [count]`: deliver the oldest matching message, the 2nd, `count` or `all`."""
        for _ in self._chosen(words):
            self.cluster.deliver(self._next())

    def do_drop(self, *words: str) -> None:
        """`drop [kind] [n1->n2] [2nd] [count]`: drop matching messages."""
        for _ in self._chosen(words):
            del self.cluster.network.flights[self._next()]

    def do_duplicate(self, *words: str) -> None:
        """`duplicate [kind] [n1->n2] [2nd]`: deliver the oldest matching message, and keep a copy in flight."""
        for _ in self._chosen(words):
            self.cluster.deliver(self._next(), again=True)

    def do_reverse(self) -> None:
        """`reverse`: reverse the order of the messages in flight."""
        self.cluster.network.flights.reverse()

    def do_hold(self, *words: str) -> None:
        """`hold [kind] [n1->n2]`: hold matching messages back until `release` or an explicit `deliver`."""
        self.cluster.network.held.append(selection(words)[0])

    def do_release(self) -> None:
        """`release`: stop holding messages back."""
        self.cluster.network.held.clear()

    def do_partition(self, *sides: str) -> None:
        """`partition n1,n2 n3`: cut all links between these groups."""
        self.cluster.network.partition([[node(name) for name in side.split(",")] for side in sides])

    def do_cut(self, link: str) -> None:
        """`cut n1->n2`: cut the link in this direction."""
        self.cluster.network.cut.add(link_of(link))

    def do_heal(self) -> None:
        """`heal`: restore all links; lost messages stay lost."""
        self.cluster.network.cut.clear()

    def do_stabilize(self) -> None:
        """`stabilize`: deliver all messages that are not held, including the responses that they cause."""
        self.cluster.stabilize()

    # -- time

    def do_wait(self, duration: str) -> None:
        """`wait 3s`: advance time, delivering messages without delay and without recording them."""
        self._quiet = True
        try:
            self.cluster.wait(span(duration))
        finally:
            self._quiet = False

    def do_elapse(self, duration: str) -> None:
        """`elapse 3s`: move the clock without a tick."""
        self.cluster.now += span(duration)

    def do_set_clock(self, name: str, how: str, by: str) -> None:
        """`set-clock n1 back 1h`, `set-clock n1 forward 1h`: make n1's wall clock jump."""
        self._server(name).wall_ahead += {"forward": 1, "back": -1}[how] * span(by)

    def do_tick(self, name: str) -> None:
        """`tick n1`: tick n1 with the current time."""
        self.cluster.tick(node(name))

    # -- nodes and their disks

    def do_crash(self, name: str, *keeping: str) -> None:
        """`crash n1` loses unsynced writes; `crash n1 keeping 1` keeps the first, `keeping all` every one."""
        count = 0
        if keeping:
            count = len(self._server(name).store.pending) if keeping[1] == "all" else int(keeping[1])
        self.cluster.crash(node(name), keeping=count)

    def do_restart(self, name: str, *versions: str) -> None:
        """`restart n1 [level=2] [vocabulary=2]`: start from what is durable, with a release of these versions."""
        words = dict(word.split("=", 1) for word in versions)
        self.cluster.restart(node(name), pop_versions(words) if versions else None)

    def do_pause(self, name: str) -> None:
        """`pause n1`: freeze n1, as SIGSTOP does."""
        self._server(name).paused = True

    def do_resume(self, name: str) -> None:
        """`resume n1`: let n1 continue, unaware of how long it was paused."""
        self._server(name).paused = False

    def _stopped(self, name: str) -> Server:
        server = self._server(name)
        assert server.core is None, f"{name} runs: stop it before its files are changed"
        return server

    def do_damage(self, name: str, index: str) -> None:
        """`damage n1 5`: corrupt the log of the stopped n1 from index 5 on; n1 detects the damage when it starts."""
        disk = self._stopped(name).store.durable
        self.cluster.checker.damaged(node(name), disk.copy())
        disk.damage(int(index))

    def do_copy(self, name: str) -> None:
        """`copy n1`: copy n1's data directory for a later `put-back`."""
        self._server(name).copied = self._server(name).store.durable.copy()

    def do_put_back(self, name: str) -> None:
        """`put-back n1`: replace the directory of a stopped node by its copy."""
        server = self._stopped(name)
        assert server.copied is not None, f"{name} was never copied"
        self.cluster.checker.disk_rolled_back(server.id, server.store.durable, server.copied)
        server.store = SimulatedDisk(server.copied.copy())

    def do_full_disk(self, name: str, room: str = "0") -> None:
        """`full-disk n1 [2000]`: leave n1's disk no space for commands, or only 2000 bytes."""
        with self._input(name) as core:
            core.disk_room(int(room), self.cluster.now)

    def do_space(self, name: str) -> None:
        """`space n1`: give n1's disk space again."""
        with self._input(name) as core:
            core.disk_room(None, self.cluster.now)

    def do_fail_disk(self, name: str) -> None:
        """`fail-disk n1`: fail a write, which stops n1 at once."""
        self.cluster.crash(node(name))
        self._record("disk", f"{name} stops: its disk failed")

    # -- work that is held

    def do_hold_disk(self, name: str) -> None:
        """`hold-disk n1`: make n1's writes wait for `sync`."""
        self._server(name).held.add("disk")

    def do_hold_apply(self, name: str) -> None:
        """`hold-apply n1`: stop n1 from applying entries until `apply`."""
        self._server(name).held.add("apply")

    def do_hold_loads(self, name: str) -> None:
        """`hold-loads n1`: make n1's reads from disk wait for `load`."""
        self._server(name).held.add("loads")

    def do_hold_fetch(self, name: str) -> None:
        """`hold-fetch n1`: make n1's snapshot fetches wait for `fetch`, `fail-fetch` or `free-fetch`."""
        self._server(name).held.add("fetch")

    def do_free_disk(self, name: str) -> None:
        """`free-disk n1`: complete n1's pending writes, and stop holding its writes."""
        self._free(name, "disk")

    def do_free_loads(self, name: str) -> None:
        """`free-loads n1`: complete n1's pending reads from disk, and stop holding them."""
        self._free(name, "loads")

    def do_free_fetch(self, name: str) -> None:
        """`free-fetch n1`: complete n1's pending fetch, and stop holding its fetches."""
        self._free(name, "fetch")

    def do_apply(self, name: str) -> None:
        """`apply n1`: apply n1's committed entries, and end `hold-apply`."""
        self._free(name, "apply")

    def _free(self, name: str, work: Work) -> None:
        with self._input(name):
            self._server(name).held.discard(work)

    def do_sync(self, name: str, count: str = "1") -> None:
        """`sync n1 [2]`: complete n1's oldest write, or its 2 oldest writes."""
        for _ in range(int(count)):
            with self._input(name):
                self.cluster.complete_write(self._server(name))

    def do_sync_vote(self, name: str) -> None:
        """`sync-vote n1`: sync the term and vote of n1's held writes ahead of their entries."""
        with self._input(name):
            self.cluster.sync_vote(self._server(name))

    def do_load(self, name: str, found: str = "") -> None:
        """`load n1 [damaged|compacted]`: complete n1's oldest read from disk, or fail it for this reason."""
        with self._input(name):
            self.cluster.answer_load(self._server(name), Missing(found) if found else None)

    def do_load_late(self, name: str, *entries: str) -> None:
        """`load-late n1 2@1 3@1`: complete n1's oldest read from disk with entries that the disk had earlier."""
        with self._input(name):
            self.cluster.answer_load(self._server(name), tuple(entry(text, GROUP) for text in entries))

    # -- state machines and snapshots

    def do_diverge(self, name: str) -> None:
        """`diverge n1`: make the next entry that n1 applies have a different effect than on other nodes."""
        self._server(name).machine.diverges = True

    def do_code(self, version: str, *names: str) -> None:
        """`code 2 n1 n3`: run state machine code 2 on n1 and n3 from their next start on. Nodes begin with code 0."""
        for name in names:
            self._server(name).code = int(version)

    def do_lose_state(self, name: str) -> None:
        """`lose-state n1`: report to n1's core that the state machine's state cannot be rebuilt."""
        with self._input(name) as core:
            core.state_lost("its state is lost", self.cluster.now)

    def do_snapshot(self, *names: str) -> None:
        """`snapshot n1 n2`: take a snapshot on each of these nodes."""
        for name in names:
            with self._input(name):
                self.cluster.take_snapshot(self._server(name))

    def do_compact(self, name: str, index: str = "") -> None:
        """`compact n1 [5]`: compact n1's log up to index 5, or as far as its snapshot and connected followers allow."""
        log = self._server(name).store.written
        with self._input(name) as core:
            last = log.entry_at(
                int(index) if index else min(core.state.snapshot.index, core.role.needed_from - 1)
            )
            if last is not None:
                core.compact(last.index, last.log_time, self.cluster.now)
        self._lines.append(f"{name}'s log begins after {log.base.last}")

    def do_fetch(self, name: str, source: str = "", index: str = "") -> None:
        """`fetch n1 [n2 [5]]`: complete n1's fetch with the newest snapshot of its source or of n2, or the one at 5."""
        with self._input(name):
            self.cluster.end_fetch(
                self._server(name), node(source) if source else None, int(index) if index else None
            )

    def do_fail_fetch(self, name: str) -> None:
        """`fail-fetch n1`: fail n1's snapshot fetch."""
        self._server(name).fetch = None
        with self._input(name) as core:
            core.fetch_failed(self.cluster.now)

    def do_fetch_again(self, name: str, index: str) -> None:
        """`fetch-again n1 5`: report the snapshot at index 5 to n1's core a second time."""
        found = self._server(name).snapshot_at(int(index))
        with self._input(name) as core:
            core.snapshot_fetched(found.meta, found.digest, self.cluster.now)

    def do_forge_fetch(self, name: str, at: str) -> None:
        """`forge-fetch n1 9@2`: report a fetched snapshot that no node has taken to n1's core."""
        meta = SnapshotMeta(position(at), MembershipAt(0, self.cluster.membership))
        with self._input(name) as core:
            core.snapshot_fetched(meta, 0, self.cluster.now)

    def do_receive(self, name: str, source: str, index: str = "") -> None:
        """`receive n1 n2 [5]`: copy n2's snapshot to n1 without notifying n1's core."""
        found = self.cluster.copy_snapshot(self._server(name), node(source), int(index) if index else None)
        assert found is not None, f"{source} has no snapshot for {name}"

    # -- inspecting

    def do_status(self, *names: str) -> None:
        """`status [n1]`: print the role, term, leader and indexes of n1, or of all nodes."""
        for name in names or tuple(node_text(id) for id in self.cluster.servers):
            core = self._server(name).core
            self._lines.append(f"{name} is down" if core is None else _status_text(core.status()))

    def do_log(self, *names: str) -> None:
        """`log [n1]`: print the written entries of n1, or of all nodes, and how far they are durable."""
        for name in names or tuple(node_text(id) for id in self.cluster.servers):
            store = self._server(name).store
            written = " ".join(map(entry_text, store.written.entries)) or "empty"
            base = f"[..{store.written.base.last}] " if store.written.base.last.index else ""
            unsynced = f" | durable {store.durable.last}" if store.pending else ""
            self._lines.append(f"{name}: {base}{written}{unsynced}")

    def do_flights(self) -> None:
        """`flights`: print how many messages of each kind are in flight."""
        kinds = [type(message) for message in self.cluster.network.flights]
        counts = [f"{kinds.count(kind)} {name}" for name, kind in KINDS.items() if kind in kinds]
        self._lines.append("under way: " + (", ".join(counts) or "nothing"))

    def do_count(self) -> None:
        """`count`: reset the counters that `expect messages` and `expect entries` check."""
        self.cluster.network.counts.clear()
        self.cluster.network.entries = 0

    def do_expect(self, *words: str) -> None:
        """`expect ...`: assert a fact. `Expectations` lists the forms."""
        self._quiet = True
        try:
            Expectations(self.cluster, self._answers).check(words)
        finally:
            self._quiet = False

    # -- reading words

    def _chosen(self, words: tuple[str, ...]) -> range:
        ordinals = [word for word in words if _ORDINAL.fullmatch(word)]
        self._skip = int(ordinals[0][:-2]) - 1 if ordinals else 0
        self._selector, count = selection(tuple(word for word in words if word not in ordinals))
        meant = len(list(self.cluster.network.select(self._selector))) - self._skip
        wanted = meant if count is None else count
        if meant < max(wanted, 1):
            raise ValueError(f"only {meant} such messages are under way: {self._flights()}")
        return range(wanted)

    def _next(self) -> int:
        return next(islice(self.cluster.network.select(self._selector), self._skip, None))

    def _flights(self) -> list[str]:
        return [f"{m.sender}->{m.to} {type(m).__name__}" for m in self.cluster.network.flights]


def _message(kind: str, sender: NodeId, to: NodeId, words: dict[str, str]) -> Message:
    damaged, entries = words.pop("damaged", ""), words.pop("entries", "")
    fields = {name: _FIELDS.get(name, int)(text) for name, text in words.items()}
    if kind == "append":
        made = [entry(text, GROUP) for text in entries.split("|") if text]
        fields["entries"] = tuple(_damaged(each) if str(each.id) == damaged else each for each in made)
    return KINDS[kind](group=GROUP, sender=sender, to=to, **_DEFAULTS.get(kind, {}) | fields)


def _damaged(made: Entry) -> Entry:
    return Entry(made.group, made.index, made.term, made.kind, made.log_time, made.checksum ^ 1, made.payload)


def _follows(name: str, leader: NodeId | None) -> str:
    return f"{name} does not lead, it follows {node_text(leader)}"


def _status_text(status: Status) -> str:
    leader = f" of {node_text(status.leader)}" if status.leader not in (None, status.node) else ""
    vote = f" vote {node_text(status.vote)}" if status.vote is not None else ""
    peers = "".join(
        f" | {node_text(peer.id)} {peer.mode} match {peer.match} next {peer.next}" for peer in status.peers
    )
    return (
        f"n{status.node}@{status.term} {status.role}{leader}{vote} | first {status.first} last {status.last}"
        f" durable {status.durable} committed {status.committed} applied {status.applied}{peers}"
    )
