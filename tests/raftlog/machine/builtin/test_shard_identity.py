"""A shard's numbers in its state, and the check of table rows against them."""

import pytest

from raftlog import Context, command
from raftlog.core.ids import ClusterId, GroupId
from raftlog.core.versions import CHECKS_SHARD_KEYS
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.shard_identity import SHARD_IDENTITY, ShardIdentity
from raftlog.machine.result import Kind
from raftlog.machine.seal import SEALED, SealAction, SealChange
from raftlog.machine.shard_key import ShardNumbers
from raftlog.machine.state_machine import SESSIONS
from raftlog.shards.dividing.children import Division
from tests.support.logs import Replica, numbered, open_session, sessionless, snapshot
from tests.support.split_bank import HERE, THERE
from tests.support.split_points import Points, UnmarkedPoints

RECORD = sessionless(ShardIdentity.record.call.encode(0, 2), machine=SHARD_IDENTITY)
DECLARE = sessionless(ShardIdentity.declare.call.encode(0, 2, False), machine=SHARD_IDENTITY)


class MorePoints(Points):
    @command(shard_by="user")
    def drop_by_assignment(self, user: str) -> None:
        self.balances = {key: value for key, value in self.balances.items() if key != user}

    @command(shard_by="user")
    def borrow(self, user: str, friend: str) -> int:
        self.balances[friend + "{" + friend + "}"] = 1
        del self.balances[friend + "{" + friend + "}"]
        return len(self.gifts[friend, 0])

    def session_ended(self, session: int, context: Context) -> None:
        self.give(HERE, THERE)


class MigratedPoints(Points, predecessor=Points):
    name = "Points"
    version = 2

    def migrate(self, old: Points) -> None:
        self.balances[THERE] = 7


def apply(replica, *commands):
    return replica.applier.apply(replica.log.entry(*commands))


def change_seal(replica, action):
    apply(replica, SealChange(action, ClusterId(1), 1).command)


def shard_of_class(machine):
    apply(replica := Replica(machine), RECORD)
    return replica


def test_the_error_names_the_place_the_key_and_both_shards():
    with pytest.raises(TypeError, match=rf"Points.gifts .*\('{THERE}', 3\) .* shard 1, .* shard 0 of 2.*tag"):
        ShardNumbers(0, 2).check("Points.gifts", (THERE, 3))


@pytest.mark.parametrize("key", [HERE, (HERE, THERE), f"{THERE}{{{HERE}}}", 1.5, None, (), "\ud800"])
def test_own_keys_and_keys_that_no_call_can_have_pass(key):
    ShardNumbers(0, 2).check("Points.balances", key)


def test_a_foreign_row_fails_its_command_or_timer_before_any_row_is_stored():
    replica = shard_of_class(Points)
    assert replica.call(Points.give, HERE, THERE).kind is Kind.FAULT
    assert replica.call(Points.wrap, HERE, THERE).kind is Kind.FAULT
    replica.call(Points.give_later, HERE, THERE)
    replica.pass_time(10_000_000)
    assert replica.state.balances == replica.state.gifts == replica.state.last_friend == {}
    assert replica.call(Points.give, HERE, HERE).kind is Kind.OK


def test_a_hook_is_checked_like_a_command():
    for replica, is_stored in (shard_of_class(MorePoints), False), (Replica(MorePoints), True):
        session = open_session(replica.log, replica.applier)
        apply(replica, numbered(session, 1, Sessions.close.call.encode(session), machine=SESSIONS))
        assert (THERE in replica.state.balances) == is_stored


def test_unmarked_tables_and_plain_instances_take_any_key():
    assert shard_of_class(UnmarkedPoints).call(Points.give, HERE, THERE).kind is Kind.OK
    Points().give(HERE, THERE)


def test_an_old_foreign_row_may_be_read_kept_and_removed_but_not_changed():
    replica = Replica(MorePoints)
    replica.call(Points.give, HERE, THERE)
    replica.call(Points.wrap, HERE, THERE)
    apply(replica, RECORD)
    assert replica.call(Points.give, HERE, THERE).kind is Kind.FAULT
    assert replica.call(Points.wrap, HERE, THERE).kind is Kind.FAULT  # a change in place
    assert replica.call(MorePoints.borrow, HERE, THERE).kind is Kind.OK
    assert replica.call(MorePoints.drop_by_assignment, HERE).kind is Kind.OK
    assert replica.call(Points.forget, HERE, THERE).kind is Kind.OK
    assert not replica.state.balances


def test_a_migration_is_not_checked_and_keeps_the_numbers():
    replica = shard_of_class(MigratedPoints)
    replica.applier.apply(replica.log.rise(version=2))
    assert replica.state.balances == {THERE: 7}
    assert replica.call(Points.give, HERE, THERE).kind is Kind.FAULT


def test_the_numbers_follow_a_restore_and_a_reset():
    replica = shard_of_class(Points)
    pieces = snapshot(replica.applier)
    replica.applier.reset()
    assert replica.applier._runner.context._shard is None
    replica.applier.restore(pieces)
    assert replica.call(Points.give, HERE, THERE).kind is Kind.FAULT


def test_an_earlier_level_stores_no_numbers():
    replica = Replica(Points, level=CHECKS_SHARD_KEYS - 1)
    apply(replica, DECLARE, RECORD)
    assert replica.applier.tables.shard_identity.numbers is None
    assert replica.call(Points.give, HERE, THERE).kind is Kind.OK


def test_a_seal_admits_only_the_numbers_so_the_first_command_after_it_is_checked():
    replica = Replica(Points)
    change_seal(replica, SealAction.SEAL)
    recorded, declared = apply(replica, RECORD, DECLARE)
    assert (recorded.kind, declared) == (Kind.OK, SEALED)
    change_seal(replica, SealAction.LIFT)
    assert replica.call(Points.give, HERE, THERE).kind is Kind.FAULT


def test_children_depend_neither_on_the_numbers_of_their_parent_nor_on_when_it_recorded_them():
    replica, division = Replica(Points), Division({0: GroupId(5), 2: GroupId(7)}, 4)
    change_seal(replica, SealAction.SEAL)
    before = list(division.of_snapshot(replica.applier, snapshot(replica.applier)))
    apply(replica, RECORD)
    assert list(division.of_snapshot(replica.applier, snapshot(replica.applier))) == before
    replica.applier.rewind_as_child(GroupId(5))
    assert replica.applier._runner.context._shard is None
