"""Invariant D4 of the simulator: a leader accepts and sends no more bytes than its limits allow."""

import pytest

from jepsen_like.sim.invariants import Violation
from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.invariants.rules.limits import LeaderLimits
from raftlog.core.entry import Entry, EntryKind, create_entry
from raftlog.core.ids import NOTHING, EntryId, Index
from raftlog.core.leadership.progress import Mode
from raftlog.core.message import AppendAccepted, AppendRejected, AppendRequest
from raftlog.core.settings import Settings
from tests.jepsen_like.sim.invariants.rules.support import message, progress, rules_and_view
from tests.raftlog.core.core_factory import GROUP, N1

SIZE = 100


def command(index: Index) -> Entry:
    return create_entry(
        group=GROUP, at=EntryId(2, index), kind=EntryKind.COMMANDS, log_time=0, payload=b"x" * SIZE
    )


def leader_bounds(
    *, append: int = 10_000, inflight: int = 10_000, unapplied: int = 10_000
) -> tuple[LeaderLimits, CoreView]:
    _, view = rules_and_view(leads=True)
    progress(view).mode = Mode.REPLICATE
    return LeaderLimits(Settings(max_append=append, max_inflight=inflight, max_unapplied=unapplied)), view


def append(*entries: Entry) -> AppendRequest:
    request = message(AppendRequest, prev=NOTHING, entries=entries, commit=0)
    assert isinstance(request, AppendRequest)
    return request


def test_a_message_holds_max_append_bytes_or_one_entry() -> None:
    bounds, view = leader_bounds(append=SIZE)
    bounds.message_made(append(command(4)), view)
    with pytest.raises(Violation, match="D4: n1 sends 2 entries"):
        bounds.message_made(append(command(5), command(6)), view)


def test_a_leader_sends_more_after_an_acknowledgement() -> None:
    bounds, view = leader_bounds(append=SIZE, inflight=2 * SIZE)
    bounds.message_made(append(command(4)), view)
    bounds.message_made(append(command(5)), view)
    with pytest.raises(Violation, match="D4: n1 sends n2 more"):
        bounds.message_made(append(command(6)), view)
    bounds.before_message(message(AppendAccepted, to=N1, match=4), view)
    bounds.message_made(append(command(6)), view)
    with pytest.raises(Violation, match="D4"):
        bounds.message_made(append(command(7)), view)
    bounds.before_message(message(AppendRejected, to=N1, prev=EntryId(2, 5), hint=EntryId(2, 4)), view)
    bounds.message_made(append(command(5)), view)


def test_a_leader_accepts_more_after_applying() -> None:
    bounds, view = leader_bounds(append=SIZE, inflight=SIZE, unapplied=2 * SIZE)
    bounds.write_queued(N1, view, [command(4), command(5)])
    with pytest.raises(Violation, match="D4: n1 has accepted 300 bytes"):
        bounds.write_queued(N1, view, [command(6)])
    view.state.applied = 5
    bounds.write_queued(N1, view, [command(7)])
