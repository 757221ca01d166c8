"""`Applier`: order of entries, results, digests, faults that stop it, and snapshots."""

from contextlib import suppress

import msgspec
import pytest

from raftlog.core.entry import CommandId, Entry, EntryKind, create_entry
from raftlog.core.ids import NOTHING, EntryId, GroupId
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.command_runner import FAULT, NO_MACHINE, SKIPPED
from raftlog.machine.applying.faults import FaultReport, NewerCommandVersion
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.method import command, query
from raftlog.machine.result import Kind, Result
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_machine import ApplyStopped, Context
from raftlog.machine.typed_machine import NO_MATCHING_METHOD, Machine
from tests.raftlog.machine.applying.support import ADD, Broke, Till, Undeclared
from tests.support.logs import Log, feed, numbered, open_session, opening, sessionless, value_of


def test_one_result_per_command_and_none_for_other_entries() -> None:
    log, applier = Log(), Applier(Till)
    assert applier.applied == NOTHING
    results = applier.apply(
        log.entry(sessionless(ADD), sessionless(ADD), sessionless(encode_call(Till.take, 5)))
    )
    assert [decode_result(Till.add, result) for result in results[:2]] == [1, 2]
    with pytest.raises(Broke) as raised:
        decode_result(Till.take, results[2])
    assert raised.value.missing == 3
    before = applier.digest
    assert applier.apply(log.entry(kind=EntryKind.NO_OP)) == []
    assert applier.apply(log.rise(term=3)) == []
    assert applier.applied == EntryId(3, 3)
    assert applier.digest != before
    assert decode_result(Till.read, applier.query(encode_call(Till.read))) == 2


def test_equal_logs_give_equal_digests_and_unequal_ones_do_not() -> None:
    class Skewed(Till):
        name = "Till"

        @command
        def add(self, amount: int) -> int:
            return amount + 2

    log, one, two = Log(), Applier(Till), Applier(Till)
    log.entry(sessionless(ADD), sessionless(encode_call(Till.roll)))
    log.entry(kind=EntryKind.NO_OP)
    log.entry(sessionless(encode_call(Till.fail, "bug")))
    assert feed(one, log.entries) == feed(two, log.entries)
    assert one.digest == two.digest != 0
    other, skewed = Applier(Till), Applier(Skewed)
    feed(other, [Log().entry(sessionless(ADD)), *log.entries[1:]])  # an entry before was another
    feed(skewed, log.entries)  # a result was
    assert len({one.digest, other.digest, skewed.digest}) == 3


def test_the_context_has_position_time_and_seeded_random_numbers() -> None:
    log, one, two = Log(), Applier(Till), Applier(Till)
    body = encode_call(Till.where)
    roll = encode_call(Till.roll)
    log.entry(sessionless(body), sessionless(body))
    log.entry(sessionless(body), sessionless(roll), sessionless(roll), sessionless(ADD), sessionless(roll))
    first, second = feed(one, log.entries)
    assert [decode_result(Till.where, result) for result in first] == [(1, 0, 1_000_010), (1, 1, 1_000_010)]
    assert decode_result(Till.where, second[0]) == (2, 0, 1_000_020)
    drawn = [decode_result(Till.roll, second[n]) for n in (1, 2, 4)]
    assert len({number for pair in drawn for number in pair}) == 6
    feed(two, log.entries)
    assert one.digest == two.digest
    alike = [
        Applier(Till, group=GroupId(group)).apply(Log(GroupId(group)).entry(sessionless(roll)))
        for group in (0, 7)
    ]
    assert decode_result(Till.roll, alike[0][0]) != decode_result(Till.roll, alike[1][0])


@pytest.mark.parametrize("level, total", [(COMMANDS_ARE_ATOMIC - 1, 3002), (LEVEL, 1)])
def test_an_undeclared_exception_is_a_fixed_result_and_every_replica_moves_on(level: int, total: int) -> None:
    seen: list[FaultReport] = []
    log, applier = Log(), Applier(Till, on_fault=seen.append, versions=Versions(level))
    calls = [encode_call(Till.fail, how) for how in ("bug", "assert", "undeclared")]
    results = applier.apply(log.entry(*map(sessionless, [*calls, encode_call(Till.huge), ADD])))
    assert results[:4] == [FAULT] * 4
    assert value_of(results[4]) == total  # old logs keep what was changed before the fault
    assert [(f.index, f.ordinal, f.method, type(f.cause)) for f in seen] == [
        (1, 0, "Till.fail", ValueError),
        (1, 1, "Till.fail", AssertionError),
        (1, 2, "Till.fail", Undeclared),
        (1, 3, "Till.huge", OverflowError),
    ]


NEW = msgspec.msgpack.encode(["a command of a later class"])
FIRST_RELEASE = Versions(level=1)


def test_a_keyboard_interrupt_that_a_command_raises_itself_is_a_fault():
    applier = Applier(Till)
    applier.apply(Log().entry(sessionless(encode_call(Till.fail, "abort"))))
    assert applier.applied.index == 1


@pytest.mark.parametrize(
    "how,cause,versions",
    [
        ("memory", MemoryError, None),
        ("exit", SystemExit, FIRST_RELEASE),
        ("interrupt", KeyboardInterrupt, None),
        ("abort", KeyboardInterrupt, Versions(8)),
        ("handler", KeyboardInterrupt, None),
        ("stack", RecursionError, FIRST_RELEASE),
        ("disk", OSError, FIRST_RELEASE),
    ],
)
def test_local_failures_stop_applying(how, cause, versions):
    log, applier = Log(), Applier(Till, versions=versions)
    applier.apply(log.entry(sessionless(ADD)))
    saved = list(applier.write(applier.capture()))
    bad = log.entry(sessionless(ADD), sessionless(encode_call(Till.fail, how)), sessionless(ADD))
    with pytest.raises(ApplyStopped, match=r"command 2\.1 \(Till.fail\)") as stopped:
        applier.apply(bad)
    assert type(stopped.value.cause) is cause
    assert (stopped.value.index, stopped.value.ordinal) == (2, 1)
    assert str(applier.stopped) == str(stopped.value)
    assert applier.applied == EntryId(1, 1)  # the half-applied entry does not count
    with pytest.raises(AssertionError, match="stopped applying"):
        applier.apply(bad)
    with pytest.raises(AssertionError, match="stopped applying"):
        applier.capture()
    applier.restore(saved)
    assert applier.stopped is None
    assert decode_result(Till.read, applier.query(encode_call(Till.read))) == 1
    applier.reset()
    assert feed(applier, log.entries[:1]) == [[Result(Kind.OK, b"\x01")]]


@pytest.mark.parametrize("how", ["stack", "disk"])
def test_after_a_fault_that_may_strike_replicas_differently_their_states_are_compared(how):
    log, one, two = Log(), Applier(Till), Applier(Till)
    fault = log.entry(sessionless(encode_call(Till.fail, how)))
    assert one.apply(fault) == [FAULT]
    two.machine.total = 1  # it got further before it failed
    assert two.apply(fault) == [FAULT]
    assert one.digest != two.digest


class Diver(Till):
    @command
    def sound(self) -> int:
        with suppress(RecursionError):
            self.dive()
        return self.total


@pytest.mark.parametrize(
    "level, method, kind", [(COMMANDS_ARE_ATOMIC - 1, Diver.dive, Kind.FAULT), (LEVEL, Diver.sound, Kind.OK)]
)
def test_a_command_may_recurse_as_deep_wherever_it_is_run(level, method, kind):
    def below(frames, run):
        return run() if frames == 0 else below(frames - 1, run)

    log, one, two = Log(), Applier(Diver, versions=Versions(level)), Applier(Diver, versions=Versions(level))
    entry = log.entry(sessionless(encode_call(method)))
    [result] = one.apply(entry)
    assert below(300, lambda: two.apply(entry)) == [result]
    assert result.kind is kind
    assert one.machine.total == two.machine.total > 500
    assert one.digest == two.digest


def test_a_skipped_command_changes_nothing():
    log = Log()
    applier = Applier(Till, skipped=[CommandId(EntryId(1, 2), 1)])
    session = open_session(log, applier)
    entry = log.entry(
        *(numbered(session, n, encode_call(Till.fail, "memory") if n == 2 else ADD) for n in (1, 2, 3))
    )
    assert applier.apply(entry) == [Result(Kind.OK, b"\x01"), SKIPPED, Result(Kind.OK, b"\x02")]
    assert applier.apply(log.entry(numbered(session, 2, ADD))) == [SKIPPED], "a retry hears the same"


def test_a_newer_command_version_stops_applying() -> None:
    log, applier = Log(), Applier(Till)
    newer = sessionless(NEW, version=2)
    assert applier.checks.explain_rejection(sessionless(ADD, version=2)) is None, (
        "a client with a later class may call what both know"
    )
    refused = applier.checks.explain_rejection(newer)
    assert refused.kind is Kind.BAD_COMMAND
    assert b"speaks version 2 of Till, this node runs version 1: upgrade the node" in refused.body
    with pytest.raises(ApplyStopped, match="upgrade") as stopped:
        applier.apply(log.entry(newer))
    assert type(stopped.value.cause) is NewerCommandVersion


def test_the_context_has_the_version_of_the_client() -> None:
    class Grown(Till):
        version = 4

    log, applier = Log(), Applier(Grown)
    body = encode_call(Grown.spoken)
    assert [
        value_of(r) for r in applier.apply(log.entry(*(sessionless(body, version=v) for v in (1, 4, 2))))
    ] == [
        1,
        4,
        2,
    ]


def test_an_unknown_machine_or_method_changes_nothing() -> None:
    log, applier = Log(), Applier(Till)
    bodies = [
        b"",
        b"\xc1",
        b"\x91\xa3sub",
        b"\x92\xa3add\xa1x",
        b"\x93\xa3add\x01\x02",
        b"\x91\xa4read",
        b"\x91" * 99_999,
    ]
    results = applier.apply(log.entry(*map(sessionless, bodies), sessionless(ADD, machine=9)))
    assert results == [NO_MATCHING_METHOD] * len(bodies) + [NO_MACHINE]
    assert all(applier.checks.explain_rejection(sessionless(body)) is not None for body in bodies)
    assert applier.checks.explain_rejection(sessionless(ADD, machine=9)) is not None
    assert applier.checks.explain_rejection(sessionless(ADD)) is None
    assert applier.checks.explain_rejection(opening()) is None


def test_a_payload_that_is_no_command_list_stops_applying() -> None:
    applier = Applier(Till)
    entry = create_entry(
        group=applier.group, at=EntryId(1, 1), kind=EntryKind.COMMANDS, log_time=1, payload=b"\xc1"
    )
    with pytest.raises(ApplyStopped, match="payload"):
        applier.apply(entry)


@pytest.mark.parametrize("cause", [SystemExit, KeyboardInterrupt, MemoryError, RecursionError])
def test_every_exception_in_a_query_is_a_fault_and_does_not_stop_applying(cause: type[BaseException]) -> None:
    class Leaving(Till):
        @query
        def leave(self) -> None:
            raise cause

    seen: list[FaultReport] = []
    log, applier = Log(), Applier(Leaving, on_fault=seen.append)
    assert applier.query(encode_call(Leaving.leave)) == FAULT
    assert (seen[0].ordinal, seen[0].method) == (None, "Leaving.leave")
    assert applier.stopped is None
    applier.apply(log.entry(sessionless(ADD)))


def test_a_query_that_does_not_fit_is_refused() -> None:
    applier = Applier(Till)
    misfit = applier.query(b"\x92\xa4read\x01")
    assert misfit.kind is Kind.BAD_COMMAND
    assert b"Till.read() got 1 argument" in misfit.body
    assert applier.query(b"", machine=9) == NO_MACHINE


def test_entries_out_of_order_fail_an_assertion() -> None:
    log, applier = Log(), Applier(Till)
    first, second, third = (
        log.entry(sessionless(ADD)),
        log.entry(sessionless(ADD)),
        log.entry(sessionless(ADD)),
    )
    with pytest.raises(AssertionError, match="2@1 came after 0@0"):
        applier.apply(second)
    applier.apply(first)
    for wrong in (first, third):
        with pytest.raises(AssertionError, match="came after 1@1"):
            applier.apply(wrong)
    early = create_entry(group=applier.group, at=EntryId(1, 2), kind=EntryKind.NO_OP, log_time=1)
    with pytest.raises(AssertionError, match="log time falls"):
        applier.apply(early)
    older = create_entry(group=applier.group, at=EntryId(0, 2), kind=EntryKind.NO_OP, log_time=1 << 40)
    with pytest.raises(AssertionError, match="term falls"):
        applier.apply(older)
    foreign = create_entry(group=GroupId(5), at=EntryId(1, 2), kind=EntryKind.NO_OP, log_time=1 << 40)
    with pytest.raises(AssertionError, match="group 5"):
        applier.apply(foreign)


def test_only_commands_that_could_stop_a_replica_are_kept_out_of_the_log() -> None:
    class Open(Machine):
        name = "Till"

        @command
        def put(self, where: Place) -> None: ...

    misfit, newer, elsewhere = (
        sessionless(b"\x92\xa3add\xa1x"),
        sessionless(NEW, version=2),
        sessionless(ADD, machine=9),
    )
    deep = sessionless(b"\x92\xa3put\x81\xa1q" + b"\x91" * 100_000)
    for make, bad in ((Till, {1, 2}), (Open, {1, 2, 4})):
        applier = Applier(make)
        refused = applier.checks.rejections([misfit, newer, elsewhere, sessionless(ADD), deep, opening()])
        assert set(refused) == bad
        assert {result.kind for result in refused.values()} == {Kind.BAD_COMMAND}
    assert Applier(Till).apply(Log().entry(misfit, deep)) == [NO_MATCHING_METHOD, NO_MATCHING_METHOD]


def test_each_body_is_decoded_once_before_it_enters_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    class Open(Machine):
        @command
        def put(self, where: Place, note: str) -> None: ...

    applier, decoded, decode = Applier(Open), list[int](), Open._commands.decode
    monkeypatch.setattr(Open._commands, "decode", lambda body: decoded.append(len(body)) or decode(body))
    commands = [sessionless(encode_call(Open.put, Place(), "x" * size)) for size in (1, 1_000)]
    assert applier.checks.rejections(commands) == {}
    assert applier.checks.find_malformed([*commands, sessionless(b"\x91\xa3sub")]) == [2]
    assert sorted(decoded) == sorted([len(each.body) for each in commands] + [5])


@pytest.mark.parametrize("error", [AssertionError, KeyError, SystemExit])
def test_an_argument_that_raises_while_it_is_decoded_rejects_only_its_command(error: type) -> None:
    class Order(msgspec.Struct):
        def __post_init__(self) -> None:
            raise error("no stock")

    class Shop(Till):
        @command
        def buy(self, order: Order, note: str) -> None: ...

    checks = Applier(Shop).checks
    short, long = (sessionless(msgspec.msgpack.encode(["buy", {}, "x" * size])) for size in (1, 1_000))
    assert checks.find_malformed([sessionless(ADD), short]) == [1]
    [(position, rejection)] = checks.rejections([sessionless(ADD), long]).items()
    assert position == 1
    assert b"no stock" in rejection.body


def test_a_check_that_raises_rejects_only_its_command() -> None:
    class Buggy(Till):
        def check(self, body: bytes, *, query: bool = False) -> str | None:
            return {ADD: None}[body]

    assert set(Applier(Buggy).checks.rejections([sessionless(ADD), sessionless(NEW)])) == {1}


def test_a_newer_version_of_the_session_table_never_enters_the_log() -> None:
    newer = msgspec.structs.replace(opening(), machine_version=2)
    assert set(Applier(Till).checks.rejections([opening(), newer])) == {1}


class Place(msgspec.Struct):
    """Its unknown fields are passed over in decoding, however deep they nest."""

    x: int = 0


def test_a_machines_own_check_or_apply_is_called_for_every_command() -> None:
    class Picky(Till):
        def check(self, body: bytes, *, query: bool = False) -> str | None:
            return "not today"

    class Twice(Till):
        def apply(self, command: bytes, context: Context) -> Result:
            super().apply(command, context)
            return super().apply(command, context)

    assert set(Applier(Picky).checks.rejections([sessionless(ADD), sessionless(ADD)])) == {0, 1}
    assert set(Applier(Twice).checks.rejections([sessionless(b""), sessionless(ADD)])) == {0}
    results = Applier(Twice).apply(Log().entry(sessionless(ADD), sessionless(ADD), sessionless(ADD)))
    assert [value_of(result) for result in results] == [2, 4, 6], "it is asked command by command"


def test_a_restored_applier_gives_the_same_results_as_the_original() -> None:
    log, one = Log(), Applier(Till)
    session = open_session(log, one)
    one.apply(log.entry(numbered(session, 1, ADD), sessionless(encode_call(Till.fail, "bug"))))
    view = one.capture()
    one.apply(log.entry(numbered(session, 2, ADD)))  # the view is of before
    stream = b"".join(one.write(view))
    assert b"".join(one.write(view)) == stream
    for size in (1, 7, 64, len(stream)):
        two = Applier(Till)
        two.restore(stream[start : start + size] for start in range(0, len(stream), size))
        assert two.applied == EntryId(1, 2)
        assert two.log_time == log.entries[1].log_time
        feed(two, log.entries[2:])
        assert (two.digest, two.applied) == (one.digest, one.applied)
        assert two.apply(seal_retry(log, session)) == [Result(Kind.OK, b"\x01")]
        assert list(two.write(two.capture())) != []


def seal_retry(log: Log, session: int) -> Entry:
    """An entry that repeats the session's first command, in a log of its own end."""
    copy = Log()
    copy.entries = list(log.entries)
    return copy.entry(numbered(session, 1, ADD))


def test_a_damaged_snapshot_is_refused_and_changes_nothing() -> None:
    log, source = Log(), Applier(Till)
    open_session(log, source)
    source.apply(log.entry(sessionless(ADD)))
    stream = b"".join(source.write(source.capture()))
    target = Applier(Till)
    target.apply(Log().entry(sessionless(encode_call(Till.add, 7))))
    before = (target.applied, target.digest, b"".join(target.write(target.capture())))
    broken = [stream[:cut] for cut in range(len(stream))] + [stream + b"x"]
    broken += [flip(stream, bit) for bit in range(len(stream) * 8)]
    for bad in broken:
        with pytest.raises(SnapshotRefused):
            target.restore([bad])
    assert (target.applied, target.digest, b"".join(target.write(target.capture()))) == before


def flip(stream: bytes, bit: int) -> bytes:
    """The stream with one bit changed."""
    changed = bytearray(stream)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def test_a_snapshot_of_another_machine_version_or_group_is_refused_by_name() -> None:
    class Other(Till):
        pass

    class Newer(Till):
        name = "Till"
        version = 2

    stream = list(Applier(Till).write(Applier(Till).capture()))
    with pytest.raises(
        SnapshotRefused, match=r"holds raftlog\.sessions, Till; this node runs raftlog\.sessions, Other"
    ):
        Applier(Other).restore(stream)
    with pytest.raises(SnapshotRefused, match="is of group 0, not of group 3"):
        Applier(Till, group=GroupId(3)).restore(stream)
    newer = list(Applier(Newer).write(Applier(Newer).capture()))
    with pytest.raises(SnapshotRefused, match="version 2 of Till, this node runs 1"):
        Applier(Till).restore(newer)
    Applier(Newer).restore(stream)  # an older one is the machine's to read


def test_after_a_failed_restore_the_old_machine_stays() -> None:
    class Careless(Till):
        def capture(self) -> object:
            return self.total

        def write(self, view: int) -> list[bytes]:
            return [b"%d" % view, b"more"]

        def restore(self, chunks: object, version: int) -> None:
            self.total = 99

    applier = Applier(Careless)
    stream = list(applier.write(applier.capture()))
    with pytest.raises(SnapshotRefused, match="left 2 chunks"):
        applier.restore(stream)
    assert decode_result(Till.read, applier.query(encode_call(Till.read))) == 0
