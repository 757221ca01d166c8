"""Which code runs in the sandbox: commands, timers, hooks and migrations from its feature level on."""
# ruff: noqa: DTZ005, T201

import dataclasses
import time
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from random import choice  # noqa: TID251
from uuid import UUID, uuid4

import msgspec
import pytest

from raftlog import Context, Machine, MachineRefused, StateMachine, command, encode_call
from raftlog.core.versions import SANDBOXES_COMMANDS, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.result import Kind, Result
from raftlog.machine.sandbox.calls import sandbox_of
from statemachines.kv import KeyValue
from tests.raftlog.machine.sandbox.support import NOW, Host, on_plain_instance
from tests.support.logs import Log, Replica, sessionless, snapshot


class Stamp(msgspec.Struct):
    id: UUID = msgspec.field(default_factory=uuid4)
    at: float = msgspec.field(default_factory=time.time)


class Diary(Machine):
    name = "Diary"
    stamps: list[Stamp]
    ids: dict[str, UUID]

    def __init__(self):
        self.stamps, self.ids = [], defaultdict(uuid4)

    @command
    def note(self, context: Context, again: bool) -> None:
        self.stamps.append({})  # the commit converts it
        self.stamps.append(Stamp(self.ids[str(len(self.stamps))]))
        if again:
            context.call_after(timedelta(seconds=1), self.note, False)

    def begin_history(self, context):
        self.stamps.append(Stamp())


class NewDiary(Diary, predecessor=Diary):
    name, version = "Diary", 2

    def migrate(self, old):
        self.stamps.append(Stamp())


def test_timers_hooks_migrations_and_conversions_agree_on_all_replicas():
    def stamps():
        replica = Replica(NewDiary)
        replica.call(Diary.note, True)
        replica.pass_time(2_000_000)
        replica.applier.apply(replica.log.no_op(b"new history"))
        replica.applier.apply(replica.log.rise(version=2))
        assert type(replica.state) is NewDiary
        assert replica.state.stamps[-1].at == replica.log.entries[-1].log_time / 1e6
        return replica.state.stamps

    first = stamps()
    assert stamps() == first
    assert len({stamp.id for stamp in first}) == 6


def test_a_migration_in_the_entry_that_raises_the_level_has_the_time_of_that_entry():
    replica = Replica(NewDiary, level=SANDBOXES_COMMANDS - 1)
    replica.applier.apply(entry := replica.log.rise(version=2))
    assert [stamp.at for stamp in replica.state.stamps] == [entry.log_time / 1e6]


def test_a_migration_gets_the_same_random_values_on_a_restored_replica():
    live, restored = Replica(NewDiary), Applier(NewDiary)
    # The last ordinal of this entry is not in the snapshot.
    live.applier.apply(live.log.entry(*[sessionless(encode_call(Diary.note, False))] * 2))
    restored.restore(snapshot(live.applier))
    entry = live.log.rise(version=2)
    for applier in (live.applier, restored):
        applier.apply(entry)
    assert type(restored.machine) is NewDiary
    assert restored.machine.stamps == live.state.stamps


def test_old_entries_replay_without_the_sandbox(tmp_path):
    host = Host(level=SANDBOXES_COMMANDS - 1)
    assert host.command(time.time) > NOW / 1e6 + 1e6
    assert host.command(lambda: (tmp_path / "file").write_text("x")) == 1


class Tokens(StateMachine):
    name = "Tokens"

    def apply(self, command, context):
        return Result(Kind.OK, uuid4().bytes)

    query = capture = write = restore = lambda self, *_: None


class SavesItself(Machine):
    @command
    def draw(self) -> UUID:
        return uuid4()

    capture = write = restore = lambda self, *_: None


@pytest.mark.parametrize("machine", [Tokens, SavesItself])
def test_a_class_without_transactions_draws_the_same_however_its_entry_is_sliced(machine):
    entry = Log().entry(*[sessionless(encode_call(SavesItself.draw))] * 40)
    whole, sliced = Applier(machine, versions=Versions(SANDBOXES_COMMANDS)), Applier(machine)
    sliced.begin(entry)
    sliced.advance_to(3)
    assert (results := whole.apply(entry)) == sliced.advance()
    assert len({result.body for result in results}) == 40


class Guests(Machine):
    @command
    def add(self, stamp: Stamp) -> Stamp:
        return stamp


class GuestsSavingThemselves(Guests):
    capture = write = restore = lambda self, *_: None


@pytest.mark.parametrize("machine", [Guests, GuestsSavingThemselves])
def test_the_fields_that_an_argument_omits_get_equal_defaults_on_all_replicas(machine):
    entry = Log().entry(*[sessionless(msgspec.msgpack.encode(["add", {}]))] * 3)
    results = Applier(machine).apply(entry)
    assert Applier(machine).apply(entry) == results
    stamps = [msgspec.msgpack.decode(result.body, type=Stamp) for result in results]
    assert len({stamp.id for stamp in stamps}) == 3
    assert {stamp.at for stamp in stamps} == {entry.log_time / 1e6}


def test_ready_made_classes_have_no_sandbox_but_their_subclasses_do():
    class Mine(KeyValue):
        pass

    assert sandbox_of(KeyValue) is None
    assert sandbox_of(Mine) is not None


def test_a_plain_instance_has_real_clocks_in_utc_unless_the_test_sets_the_time(set_zone):
    set_zone("Asia/Tokyo")
    before = datetime.now(UTC)
    for context in (None, Context()):
        assert before <= on_plain_instance(datetime.now, context).replace(tzinfo=UTC) <= datetime.now(UTC)
    context = Context(log_time=NOW, left_out=1_000_000)
    assert on_plain_instance(lambda: (time.time(), time.monotonic()), context) == (NOW / 1e6, NOW / 1e6 - 1)
    assert on_plain_instance(uuid4, context) != on_plain_instance(uuid4, context)


def test_a_plain_instance_within_a_command_is_part_of_that_command():
    def draw():
        return on_plain_instance(lambda: (uuid4(), time.time()))

    assert Host().command(draw) == Host().command(draw)


class Started(Machine):
    day: str = ""

    def __init__(self):
        self.day = datetime.now().strftime("%A")


class Tossed(Machine):
    side: str = ""

    def __init__(self):
        self.side = choice("ht")


class Imported(Machine):
    since: float = time.time()


@pytest.mark.parametrize("machine, name", [(Started, "day"), (Tossed, "side"), (Imported, "since")])
def test_a_class_whose_first_state_varies_is_rejected(machine, name):
    with pytest.raises(MachineRefused, match=rf"\.{name} would begin with another value on each node"):
        check_class(machine)


@dataclasses.dataclass
class Timed(Machine):
    limit: int = 0

    def __post_init__(self):
        began = time.monotonic()
        self.limit = 5
        print(time.monotonic() - began, uuid4())


def test_a_constructor_may_use_values_that_it_does_not_store(capsys):
    check_class(Timed)
    assert capsys.readouterr().out
