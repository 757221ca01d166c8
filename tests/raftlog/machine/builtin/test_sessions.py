"""The session table, compared with a simple model under random commands, and its limits of memory."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.core.entry import AuthenticatedCommand, Command, Entry
from raftlog.core.ids import META_GROUP
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.command_runner import FAULT
from raftlog.machine.builtin.sessions import EXPIRED, GONE, LOST, SessionLimits, Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.method import command
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import SESSIONS, Context
from raftlog.machine.tracking.rollback import ROLLED_BACK
from raftlog.machine.typed_machine import Machine
from tests.raftlog.machine.reference_sessions import SlowSession, SlowTable
from tests.support.logs import Log, feed, numbered, open_session, opening, sessionless, value_of


class Journal(Machine):
    """Notes every application, so that a second one shows."""

    applied: list[str]

    def __init__(self) -> None:
        self.applied = []

    @command
    def note(self, mark: str) -> str:
        self.applied.append(mark)
        return f"{mark} was number {len(self.applied)}"


def note(session: int, sequence: int, below: int = 1) -> Command:
    return numbered(
        session, sequence, encode_call(Journal.note, f"{session}/{sequence}"), answered_below=below
    )


@pytest.mark.parametrize("max_answers", [0, 8], ids=["evicted", "stored"])
def test_the_highest_sequence_number_survives_a_snapshot(max_answers: int) -> None:
    log, applier = Log(), Applier(Journal, limits=SessionLimits(session_answers=max_answers))
    last = note(open_session(log, applier), 2**64 - 1)
    [result] = applier.apply(log.entry(last))
    applier.restore(list(applier.write(applier.capture())))
    assert applier.apply(log.entry(last)) == [result if max_answers else GONE]


def test_out_of_order_retries_of_a_pipelined_session() -> None:
    """C8: a filter that keeps the highest sequence only answers 3 for 1, or applies 1 again."""
    log, applier = Log(), Applier(Journal)
    session = open_session(log, applier)
    tries = [3, 1, 3, 2, 1, 2]
    results = applier.apply(log.entry(*(note(session, sequence) for sequence in tries)))
    answers = dict(zip(tries, results, strict=True))
    assert results == [answers[sequence] for sequence in tries]
    assert applier.machine.applied == [f"{session}/{sequence}" for sequence in (3, 1, 2)]


@pytest.mark.parametrize("below", [1 << 20, (1 << 64) - 1])
def test_confirming_sequences_far_ahead_costs_no_time(below: int) -> None:
    log, applier = Log(), Applier(Journal)
    for ordered in (False, True):
        session = open_session(log, applier, ordered=ordered)
        applier.apply(log.entry(note(session, 1), note(session, 2, below=below)))
        applier.apply(log.entry(note(session, 3)))
        assert applier.machine.applied.count(f"{session}/1") == 1
        assert applier.machine.applied.count(f"{session}/2") <= 1
    assert applier.sessions.stored() < 1000


OWNER, STRANGER = 2, 3


def sent_by(caller: int, *commands: Command, admin: bool = False) -> list[Command]:
    return [AuthenticatedCommand.of(command, caller, admin) for command in commands]


def owned_session(level: int = 7) -> tuple[Log, Applier, int]:
    log, applier = Log(), Applier(Journal)
    applier.apply(log.rise(level=level))
    [opened] = applier.apply(log.entry(*sent_by(OWNER, opening())))
    applier.restore(list(applier.write(applier.capture())))
    return log, applier, value_of(opened)


def test_a_stranger_cannot_read_use_renew_or_close_a_session() -> None:
    log, applier, session = owned_session()
    renew, close = (
        sessionless(encode_call(method, session), machine=SESSIONS)
        for method in (Sessions.renew, Sessions.close)
    )
    # The stranger's commands continue the owner's numbers, so they could pass as one batch.
    own, foreign = [note(session, 1), note(session, 2)], [note(session, 3, below=3), note(session, 1)]
    results = applier.apply(log.entry(*sent_by(OWNER, *own), *sent_by(STRANGER, *foreign, renew, close)))
    assert results[2:] == [EXPIRED, EXPIRED, Result(Kind.OK, b"\xc2"), Result(Kind.OK, b"\xc2")]
    assert applier.apply(log.entry(*sent_by(OWNER, *own))) == results[:2]
    assert applier.machine.applied == [f"{session}/1", f"{session}/2"]

    applier.sessions.bind(session)
    assert applier.apply(log.entry(*sent_by(STRANGER, note(session, 3)))) == [LOST]
    applier.apply(log.entry(*sent_by(STRANGER, close, admin=True)))
    assert applier.sessions.count() == 0


def test_a_node_without_an_access_list_passes_on_commands_of_any_session() -> None:
    log, applier, session = owned_session()
    results = applier.apply(log.entry(note(session, 1), note(session, 2)))
    assert [result.kind for result in results] == [Kind.OK, Kind.OK]


def test_below_level_7_the_table_ignores_senders_as_earlier_releases_do() -> None:
    log, applier, session = owned_session(level=6)
    assert applier.apply(log.entry(*sent_by(STRANGER, note(session, 1))))[0].kind is Kind.OK


def test_an_unknown_session_is_expired_and_never_made() -> None:
    log, applier = Log(), Applier(Journal)
    assert applier.apply(log.entry(note(77, 1), note(77, 1))) == [EXPIRED, EXPIRED]
    assert applier.machine.applied == []
    assert applier.sessions.count() == 0


def test_a_session_id_is_the_identity_of_its_opening() -> None:
    log, applier = Log(), Applier(Journal)
    results = applier.apply(log.entry(opening(), sessionless(encode_call(Journal.note, "x")), opening()))
    assert [value_of(results[n]) for n in (0, 2)] == [1 << 16, 1 << 16 | 2]


def test_a_closed_session_is_expired() -> None:
    log, applier = Log(), Applier(Journal)
    session = open_session(log, applier)
    close = encode_call(Sessions.close, session)
    results = applier.apply(
        log.entry(
            note(session, 1),
            numbered(session, 2, close, machine=SESSIONS),  # closes itself: its answer has no place to stay
            note(session, 1),
            sessionless(close, machine=SESSIONS),
        )
    )
    assert [results[1].body, results[2], results[3].body] == [b"\xc3", EXPIRED, b"\xc2"]
    assert (applier.sessions.count(), applier.sessions.stored()) == (0, 0)


def test_the_least_recently_used_session_is_evicted_first() -> None:
    log, applier = Log(), Applier(Journal, limits=SessionLimits(sessions=3))
    a, b, c = (open_session(log, applier) for _ in range(3))
    applier.apply(log.entry(note(a, 1)))
    applier.apply(log.entry(note(c, 1)))
    open_session(log, applier)  # b goes
    results = applier.apply(log.entry(note(b, 1), note(a, 1), note(c, 1)))
    assert [result.kind for result in results] == [Kind.SESSION_EXPIRED, Kind.OK, Kind.OK]
    assert applier.sessions.count() == 3


def test_an_answer_larger_than_the_bound_is_not_stored() -> None:
    class Blob(Machine):
        runs: int = 0

        @command
        def make(self, size: int) -> bytes:
            self.runs += 1
            return bytes(size)

    log, applier = Log(), Applier(Blob, limits=SessionLimits(session_bytes=1000, total_bytes=2000))
    session = open_session(log, applier)
    big = numbered(session, 1, encode_call(Blob.make, 5000))
    [result, again] = applier.apply(log.entry(big, big))
    assert len(result.body) > 5000
    assert again == GONE
    assert applier.sessions.stored() == 0
    assert applier.machine.runs == 1


steps = st.lists(
    st.tuples(
        st.integers(0, 2),  # which session
        st.integers(1, 12),  # sequence
        st.integers(1, 8),  # answered below
        st.booleans(),  # whether a new entry begins
        st.sampled_from([False] * 9 + [True]),  # whether the replica is restored from a snapshot
    ),
    max_size=60,
)


@pytest.mark.medium
@given(steps, st.lists(st.booleans(), min_size=3, max_size=3))
def test_the_duplicate_filter_matches_a_simple_model(
    steps: list[tuple[int, int, int, bool, bool]], kinds: list[bool]
) -> None:
    """C1, I15: duplicates and reorderings of three sessions, across snapshots, without eviction."""
    log, applier, slow, alone = Log(), Applier(Journal), SlowTable(SessionLimits()), Journal()
    ids = [open_session(log, applier, ordered=ordered) for ordered in kinds]
    slow.sessions.update((id, SlowSession(ordered)) for id, ordered in zip(ids, kinds, strict=True))
    waiting: list[Command] = []
    for which, sequence, below, cut, restored in [*steps, (0, 1, 1, True, False)]:
        waiting.append(note(ids[which], sequence, below))
        if not cut:
            continue
        expected = slow.apply(waiting, lambda asked: alone.apply(asked.body, Context()))
        assert applier.apply(log.entry(*waiting)) == expected
        waiting = []
        if restored:
            stream = list(applier.write(applier.capture()))
            applier = Applier(Journal)
            applier.restore(stream)
    assert applier.machine.applied == alone.applied
    assert len(set(alone.applied)) == len(alone.applied), "something was applied twice"


@pytest.mark.medium
@given(st.lists(st.tuples(st.integers(0, 4), st.integers(1, 40), st.integers(0, 90)), max_size=120))
def test_under_eviction_nothing_is_ever_applied_twice(steps: list[tuple[int, int, int]]) -> None:
    """C1 with bounds so tight that sessions and answers go all the time; the table stays inside them."""
    limits = SessionLimits(sessions=3, session_answers=4, session_bytes=600, total_bytes=1000)
    log = Log()
    appliers = [Applier(Padded, limits=limits) for _ in range(2)]
    ids = [0] * 5
    for n, (which, sequence, size) in enumerate(steps):
        if ids[which] == 0 or sequence % 13 == 0:
            ids[which] = open_session(log, appliers[0])
            appliers[1].apply(log.entries[-1])
        call = encode_call(Padded.pad, f"{ids[which]}/{sequence}", size)
        entry = log.entry(numbered(ids[which], sequence, call))
        one, two = (applier.apply(entry) for applier in appliers)
        assert one == two
        sessions = appliers[0].sessions
        assert sessions.count() <= 3
        assert sessions.stored() <= 1000
        if n % 10 == 9:  # one replica lives on, the other is restored: they must go on alike
            stream = list(appliers[0].write(appliers[0].capture()))
            appliers[1] = Applier(Padded, limits=limits)
            appliers[1].restore(stream)
            assert list(appliers[1].write(appliers[1].capture())) == stream
    assert appliers[0].digest == appliers[1].digest
    marks = appliers[0].machine.marks
    assert len(marks) == len(set(marks))


batches = st.lists(
    st.lists(
        st.tuples(
            st.integers(0, 2),  # which session, 2: none
            st.sampled_from(
                [0, 0, 0, 0, 0, -3, -1, 1, 2]
            ),  # where it begins, from the sequence after its last one
            st.integers(1, 12),  # how many
            st.sampled_from([30, 30, 30, 6, 2, 0, -1]),  # how far what they confirm lies behind them
            st.integers(0, 120),  # size of the answers
            st.sampled_from([False] * 5 + [True]),  # whether one in the middle is a fault
        ),
        min_size=1,
        max_size=4,
    ),
    min_size=2,
    max_size=12,
)
tight = SessionLimits(sessions=3, session_answers=16, session_bytes=1500, total_bytes=1600)
roomy = SessionLimits(session_answers=60)


@pytest.mark.medium
@given(
    batches,
    st.lists(st.booleans(), min_size=2, max_size=2),
    st.sampled_from([tight, roomy]),
    st.integers(1, 40),
)
def test_commands_admitted_together_match_single_ones(
    batches: list[list[tuple[int, int, int, int, int, bool]]],
    kinds: list[bool],
    limits: SessionLimits,
    slice_: int,
) -> None:
    """One applier runs whole entries, one ends its slices anywhere; a dict per session says what must come of it."""
    log, clock = Log(), iter(range(1, 1 << 40)).__next__
    together, sliced = Applier(Padded, limits=limits), Applier(Padded, limits=limits, clock=clock)
    ids = [open_session(log, together, ordered=ordered) for ordered in kinds]
    feed(sliced, log.entries)
    slow, alone = SlowTable(limits), Padded()
    slow.sessions.update((id, SlowSession(ordered)) for id, ordered in zip(ids, kinds, strict=True))
    following = [1, 1, 1]
    for parts in batches:
        commands = [command for part in parts for command in commands_of(part, ids, following)]
        entry = log.entry(*commands)
        results = together.apply(entry)
        # Only the session table keeps the mark of a rollback.
        assert results == [FAULT if each == ROLLED_BACK else each for each in slow.apply(commands, alone.run)]
        assert results == apply_in_slices(sliced, entry, lambda: clock() + slice_)
        assert together.sessions.stored() == sliced.sessions.stored() == slow.stored()
        stream = list(together.write(together.capture()))
        assert stream == list(sliced.write(sliced.capture()))
        if slice_ % 7 == 0:  # what is restored goes on alike
            together = Applier(Padded, limits=limits)
            together.restore(stream)


def commands_of(
    part: tuple[int, int, int, int, int, bool], ids: list[int], following: list[int]
) -> list[Command]:
    which, back, count, behind, size, breaks = part
    first = max(1, following[which] + back)
    following[which] = max(following[which], first + count)
    calls = [
        (n, encode_call(Padded.pad, f"{n}", -1 if breaks and n == first + count // 2 else size))
        for n in range(first, first + count)
    ]
    if which == 2:
        return [sessionless(call) for _, call in calls]
    return [numbered(ids[which], n, call, answered_below=max(1, n - behind)) for n, call in calls]


def apply_in_slices(applier: Applier, entry: Entry, deadline: Callable[[], int]) -> list[Result]:
    applier.begin(entry)
    while (results := applier.advance(deadline())) is None:
        applier.sessions.stored()
    return results


@pytest.mark.medium
@given(st.integers(1, 60), st.integers(1, 60), st.integers(1, 60))
def test_a_slice_confirms_only_for_commands_that_ran(slice_: int, jump: int, count: int) -> None:
    """A later command of the same admission confirms what an earlier one, which has not run yet, is to answer."""
    log, clock = Log(), iter(range(1, 1 << 40)).__next__
    whole, sliced = Applier(Padded), Applier(Padded, clock=clock)
    session = open_session(log, whole)
    feed(sliced, log.entries)
    call = encode_call(Padded.pad, "x", 1)
    rows = [
        numbered(session, n, call, answered_below=1 if n < jump else n) for n in range(1, jump + count + 1)
    ]
    entry = log.entry(*rows)
    results = whole.apply(entry)
    assert {result.kind for result in results} == {Kind.OK}
    assert results == apply_in_slices(sliced, entry, lambda: clock() + slice_)
    assert list(whole.write(whole.capture())) == list(sliced.write(sliced.capture()))


class Padded(Machine):
    """Answers of any size."""

    marks: list[str]

    def __init__(self) -> None:
        self.marks = []

    @command
    def pad(self, mark: str, size: int) -> bytes:
        self.marks.append(mark)
        return bytes(size)  # below 0: a fault

    def run(self, asked: Command) -> Result:
        try:
            return self.apply(asked.body, Context(group=META_GROUP))
        except ValueError:
            return ROLLED_BACK
