"""Copying and fingerprinting of Raft cores, so that the explorer can branch and recognize states that it has seen.

Between two inputs, a core is a small tree of mutable objects with immutable leaves. `PLANS` says for each field of
these objects how the field is copied, and what it adds to the fingerprint. Cores with equal fingerprints always
behave alike. A field without a plan is an error (`check_plans`), since the explorer would merge states that differ.

**Time.** A fingerprint must not depend on the clock, or no state would ever occur twice. So after each input,
`reset_times` sets the core's clock back to `NOW`, and each stored time to `NOW` or a fixed offset from it. This is
exact under `explored_settings`. `PAUSE` passes between two inputs of a node, which is longer than any promise not
to vote and any heartbeat interval, but far shorter than the election timeout. So promises have expired, heartbeats
are due, thrifty replication skips no follower, messages in flight count as stalled, and the leader and the
quorum count as recently heard from. An election timeout is a separate input, for which two timeouts pass.

Not covered: votes rejected because of a promise; leases, which depend on promises; a heartbeat response that
arrives too early for the next read confirmation; log time, which stands still.

**Randomness.** A core randomizes only its election timeout, which `reset_times` overwrites. So cores use
`NO_RANDOM`.
"""

from collections import deque
from collections.abc import Callable, Hashable
from copy import copy
from datetime import timedelta
from random import Random
from typing import Any, Final, TypeAlias

from raftlog.core.digests import Digests
from raftlog.core.ids import Micros, NodeId
from raftlog.core.leadership.digest_comparison import DigestComparison, PeerDigests
from raftlog.core.leadership.log_clock import ClockDiscipline
from raftlog.core.leadership.progress import LONG_AGO, Progress
from raftlog.core.leadership.read_index import HeartbeatTimes, ReadIndex, UnconfirmedReads
from raftlog.core.leadership.reconfiguration import CatchUp, Reconfiguration
from raftlog.core.leadership.replication import Replication, ThriftyReplication
from raftlog.core.leadership.state_comparison import StateComparison, StateTally
from raftlog.core.leadership.transfer import LeadershipTransfer, PendingTransfer, PriorityWatch
from raftlog.core.raft import Raft
from raftlog.core.roles.candidate import Candidate, PreCandidate
from raftlog.core.roles.follower import DEFERRED_CAMPAIGNS, Follower
from raftlog.core.roles.leader import Leader
from raftlog.core.settings import Settings
from raftlog.core.state import State
from raftlog.core.state.disk_health import DiskHealth, DiskLag
from raftlog.core.state.fence import Fence
from raftlog.core.state.log import Log
from raftlog.core.state.state import Outbox
from raftlog.core.state.wall_clocks import WallClocks

HOUR: Final[Micros] = 3_600_000_000
NOW: Final[Micros] = 10_000 * HOUR
WALL_OFFSET: Final[Micros] = 1_700_000_000_000_000
"""The offset of the wall clock from the monotonic clock."""
PAUSE: Final[Micros] = 3_000_000
ELECTION_TIMEOUT: Final[Micros] = 1_000 * HOUR
HEARTBEAT: Final[Micros] = 1_000_000
AFTER_TIMEOUT: Final[Micros] = NOW + 2 * ELECTION_TIMEOUT
"""A time by which a node has timed out if it has not heard from a leader since `NOW`."""


def explored_settings(max_append: int) -> Settings:
    """Return the settings of an explored core, with `max_append` bytes of entries per message."""
    return Settings(
        election_timeout=timedelta(microseconds=ELECTION_TIMEOUT),
        heartbeat=timedelta(microseconds=HEARTBEAT),
        max_append=max_append,
        max_inflight=1 << 20,
    )


class NoRandom(Random):
    """A random generator that always returns the lowest possible value."""

    def random(self) -> float:
        return 0.0

    def getrandbits(self, k: int, /) -> int:
        return 0


NO_RANDOM: Final = NoRandom()

_Copy: TypeAlias = Callable[[Any], Any]
_Fingerprint: TypeAlias = Callable[[Any], Hashable]
_FieldPlan: TypeAlias = tuple[_Copy, _Fingerprint]
"""Two functions for one field: the first copies its value, and the second returns its fingerprint."""


class CopyPlan:
    """Instructions for copying and fingerprinting one class.

    `shared` lists the fields with immutable values, separated by spaces. Every other field has its own pair of
    functions.
    """

    __slots__ = ("fields", "kind", "others", "shared")

    def __init__(self, kind: type, shared: str = "", **others: _FieldPlan) -> None:
        self.kind = kind
        self.shared = tuple(shared.split())
        self.others = tuple((name, *way) for name, way in others.items())
        self.fields = frozenset(self.shared) | others.keys()


def copy_part[Part](part: Part) -> Part:
    """Return a copy of a core object that shares nothing mutable, except the back references that `copy_core` fixes."""
    plan = PLANS[type(part)]
    copy = object.__new__(type(part))
    for name in plan.shared:
        setattr(copy, name, getattr(part, name))
    for name, copier, _ in plan.others:
        setattr(copy, name, copier(getattr(part, name)))
    return copy


def fingerprint(part: object) -> Hashable:
    """Return a hashable fingerprint of a core object. Objects with equal fingerprints always behave alike."""
    plan = PLANS[type(part)]
    shared = [getattr(part, name) for name in plan.shared]
    return (plan.kind.__name__, *shared, *[namer(getattr(part, name)) for name, _, namer in plan.others])


def _copy_peers[Part](value: dict[NodeId, Part]) -> dict[NodeId, Part]:
    return {peer: copy_part(part) for peer, part in value.items()}


def _fingerprint_peers(value: dict[NodeId, object]) -> Hashable:
    return tuple((peer, fingerprint(part)) for peer, part in value.items())


def _by_key(value: dict[Any, Any]) -> Hashable:
    return tuple(sorted(value.items()))


def _empty_outbox(outbox: Outbox) -> Outbox:
    assert not outbox, f"a core is copied with effects that were not performed: {outbox}"
    return Outbox()


_PART: _FieldPlan = (copy_part, fingerprint)
_LIST: _FieldPlan = (list, tuple)
_DEQUE: _FieldPlan = (deque, tuple)
_PEERS: _FieldPlan = (_copy_peers, _fingerprint_peers)
_LOOKUP: _FieldPlan = (dict, _by_key)
"""The plan for a dict whose order does not matter."""
_ORDERED: _FieldPlan = (dict, lambda value: tuple(value.items()))
_SET: _FieldPlan = (set, lambda value: tuple(sorted(value)))
_EMPTY: _FieldPlan = (_empty_outbox, lambda _: None)
_STATELESS: _FieldPlan = (lambda value: value, lambda _: None)
_BACK_REFERENCE: _FieldPlan = _STATELESS
"""The plan for a back reference into the core, which `copy_core` rebinds and the fingerprint ignores."""

PLANS: Final[dict[type, CopyPlan]] = {
    plan.kind: plan
    for plan in (
        CopyPlan(Raft, "_installing leadership leads", state=_PART, role=_PART, _writes=_DEQUE),
        CopyPlan(
            State,
            "_unwritten_base _was_member _written announced applied applying calls chosen_leader committed constraints"
            " digest fetching"
            " floor group hole impaired installing unsupported_reason leaving serving log_time may_lead "
            "node now origin removed restoring settings"
            " skipped_digest_index slot snapshot state_digest synced term versions "
            "promised_until hurries_until "
            "vote votes_refused_until wall wall_at disputed",
            clocks=_PART,
            disk=_PART,
            digests=_PART,
            fence=_PART,
            log=_PART,
            _reported=_STATELESS,  # affects only reporting
            _ranked=(lambda _: (None, None, {}), lambda _: None),  # a cache
            led_term=_STATELESS,  # only for the length of timeouts
            memberships=_LIST,
            outbox=_EMPTY,
            random=_STATELESS,
            unwritten=_LIST,
        ),
        CopyPlan(
            Log,
            "_bytes _max_bytes _undurable_bytes _window_first base durable last",
            _runs=_LIST,
            _window=_LIST,
        ),
        CopyPlan(DiskHealth, "_next_probe _settings lagging room wants_probe writing_since"),
        CopyPlan(
            Fence,
            "outdated reason wants_state restored_at agreed differs foreign min_snapshot_index ask_at findings",
        ),
        CopyPlan(Digests, "latest", _aligned=_LOOKUP, _recent=_LOOKUP),
        CopyPlan(DigestComparison, "_node disputed _has_verdicts _pause _paused_until", _followers=_PEERS),
        CopyPlan(PeerDigests, "agreed differs mismatch newest_mismatch verdict at_disputed_index"),
        CopyPlan(
            StateComparison,
            "_begun_at _own_time _unconfirmed",
            _state=_BACK_REFERENCE,
            _progress=_BACK_REFERENCE,
            _in_contact=_BACK_REFERENCE,
            _create=_BACK_REFERENCE,
            tally=_PART,
        ),
        CopyPlan(
            StateTally,
            "_in_parts _node index",
            _digests=_LOOKUP,
            _equal=_LOOKUP,
            _verdicts=_LOOKUP,
            _replaced=_SET,
            _replacing=_SET,
            _reported=_SET,
            taken_over=_SET,
        ),
        CopyPlan(
            Follower,
            "leader _election_deadline _round verified _owes_ack _deferred _healing _healing_until _healed_at_index",
            _last_heartbeat=_STATELESS,  # the model never asks for a confirmation
            state=_BACK_REFERENCE,
            _reads=_ORDERED,
        ),
        CopyPlan(WallClocks, "_node stepped_at", offsets=_LOOKUP),
        CopyPlan(PreCandidate, "leader _election_deadline", state=_BACK_REFERENCE, _ballots=_LOOKUP),
        CopyPlan(
            Candidate,
            "leader _asks_time _election_deadline _transfer",
            state=_BACK_REFERENCE,
            _began=_STATELESS,
            _ballots=_LOOKUP,
        ),
        CopyPlan(
            Leader,
            "leader _wanted_after _heartbeat_due _idle _coalesced_heartbeats_left _round _unapplied_bytes term_start "
            "_announced _unconfirmed",
            state=_BACK_REFERENCE,
            _discipline=(copy, lambda _: None),  # log time stands still
            _reconfiguration=_PART,
            _replication=_PART,
            _thrift=_PART,
            comparison=_PART,
            states=_PART,
            progress=_PEERS,
            _read_index=_PART,
            _unapplied=_DEQUE,
            _disk_lag=_PART,
            _transfer=_PART,
        ),
        CopyPlan(
            LeadershipTransfer,
            "pending _target_since",
            _state=_BACK_REFERENCE,
            _progress=_BACK_REFERENCE,
            _in_contact=_BACK_REFERENCE,
            _send_timeout_now=_BACK_REFERENCE,
            _priorities=_PART,
        ),
        CopyPlan(
            Replication,
            _state=_BACK_REFERENCE,
            _progress=_BACK_REFERENCE,
            _thrift=_BACK_REFERENCE,
            _last_round=_BACK_REFERENCE,
            _first_of_term=_BACK_REFERENCE,
        ),
        CopyPlan(
            ThriftyReplication,
            "spared until sent_to_all missed_round",
            _state=_BACK_REFERENCE,
            _progress=_BACK_REFERENCE,
        ),
        CopyPlan(PriorityWatch, _state=_BACK_REFERENCE, _since=_LOOKUP),
        CopyPlan(DiskLag, "_target _since _late"),
        CopyPlan(
            Progress,
            "next_index heard_at match_index mode probing loading offered offered_round impaired full unfit acked_round"
            " promised_at moved_at inflight_bytes versions origin serving level holds_gate",
            applied=_STATELESS,  # only shown to people
            digest=_STATELESS,
            inflight=_DEQUE,
        ),
        CopyPlan(
            Reconfiguration,
            "_waiting",
            _state=_BACK_REFERENCE,
            _progress=_BACK_REFERENCE,
            _in_contact=_BACK_REFERENCE,
            _learning=_PEERS,
            _departing=_ORDERED,
            _members=_ORDERED,
        ),
        CopyPlan(CatchUp, "target began was_fast_enough"),
        CopyPlan(
            ReadIndex,
            "_lease_ended _lease_wanted_until _last_revocable",
            _state=_BACK_REFERENCE,
            _progress=_BACK_REFERENCE,
            _term_committed=_BACK_REFERENCE,
            _reads=_PART,
            _heartbeats=_PART,
        ),
        CopyPlan(UnconfirmedReads, waiting=_LIST, rounds=_DEQUE),
        CopyPlan(HeartbeatTimes, "_first _span", _send_times=_DEQUE),
    )
}


def copy_core(core: Raft) -> Raft:
    """Return an independent copy of a core. The core must have no pending effects."""
    twin = copy_part(core)
    # The copied parts still refer to the original's state, progress and bound methods. Rebind them all.
    role = twin.role
    role.state = twin.state
    if isinstance(role, Leader):
        transfer = role._transfer
        transfer._state = transfer._priorities._state = twin.state
        transfer._progress = role.progress
        transfer._in_contact, transfer._send_timeout_now = role._in_contact, role._send_timeout_now
        replication = role._replication
        replication._state, replication._progress = twin.state, role.progress
        replication._last_round, replication._first_of_term = role._last_round, role._first_of_term
        thrift = replication._thrift = role._thrift
        thrift._state, thrift._progress = twin.state, role.progress
        reconfiguration = role._reconfiguration
        reconfiguration._state, reconfiguration._progress, reconfiguration._in_contact = (
            twin.state,
            role.progress,
            role._in_contact,
        )
        states = role.states
        states._state, states._progress = twin.state, role.progress
        states._in_contact, states._create = role._in_contact, role._create
        reads = role._read_index
        reads._state, reads._progress, reads._term_committed = (
            twin.state,
            role.progress,
            role._term_committed,
        )
    return twin


def reset_times(core: Raft) -> None:
    """Reset a core's clock and all stored times relative to `NOW`.

    The core's state then does not depend on how much time has passed.
    """
    state, role = core.state, core.role
    state.now, state.wall, state.wall_at = NOW, NOW + WALL_OFFSET, NOW
    state.votes_refused_until = state.promised_until = state.hurries_until = NOW
    state.fence.ask_at = 0
    state.disk.writing_since = NOW if core._writes else None
    core._writes = deque((NOW, first) for _, first in core._writes)
    match role:
        case Follower():
            role._election_deadline, role._healing_until = NOW + ELECTION_TIMEOUT, 0
            role._deferred = DEFERRED_CAMPAIGNS  # one explored timeout is as many as it takes
            role._reads = dict.fromkeys(role._reads, NOW + ELECTION_TIMEOUT)
        case PreCandidate():
            role._election_deadline = NOW + ELECTION_TIMEOUT
        case Candidate():
            role._election_deadline, role._asks_time = NOW + ELECTION_TIMEOUT, False
        case Leader():
            role._heartbeat_due, role._discipline = NOW + HEARTBEAT, ClockDiscipline(state)
            role._disk_lag._since = NOW
            role.states._begun_at = NOW
            thrift = role._thrift
            thrift.spared, thrift.until, thrift.sent_to_all = frozenset(), None, state.log.last.index
            transfer = role._transfer
            transfer._priorities._since = dict.fromkeys(transfer._priorities._since, NOW)
            for progress in role.progress.values():
                progress.heard_at = progress.moved_at = NOW
                progress.promised_at = LONG_AGO
            role._read_index._lease_wanted_until = NOW
            heartbeats = role._read_index._heartbeats
            heartbeats._send_times, heartbeats._first = deque(), role._round + 1
            for catch_up in role._reconfiguration._learning.values():
                catch_up.began = NOW
            if transfer.pending is not None:
                transfer.pending = PendingTransfer(transfer.pending.target, NOW + ELECTION_TIMEOUT)
        case _:
            raise TypeError(f"no plan for the role {role.name}: add it to the copier")


def check_plans(core: Raft) -> None:
    """Check that `PLANS` covers exactly the fields of every object in a core.

    Raises:
        TypeError: a class or a field has no plan, or a planned field no longer exists.
    """
    parts: list[object] = [core]
    while parts:
        part = parts.pop()
        plan = PLANS.get(type(part))
        if plan is None:
            raise TypeError(f"no plan to copy a {type(part).__name__}: add one to PLANS in {__name__}")
        if differs := fields_of(part) ^ plan.fields:
            raise TypeError(f"fields of {type(part).__name__} without a plan, or gone: {sorted(differs)}")
        for name, copier, _ in plan.others:
            value = getattr(part, name)
            if copier is copy_part:
                parts.append(value)
            elif copier is _copy_peers:
                parts.extend(value.values())


def fields_of(part: object) -> frozenset[str]:
    """Return the names of all attributes of an object, from its slots and its `__dict__`."""
    slots = (name for kind in type(part).__mro__ for name in getattr(kind, "__slots__", ()))
    return frozenset(slots) | getattr(part, "__dict__", {}).keys()
