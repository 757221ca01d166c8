"""The logged secret in a group's state, and in views of the log."""

from raftlog.core.ids import ClusterId, GroupId
from raftlog.core.versions import LOGS_SECRETS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.secret_table import declaration_of, has_calls
from raftlog.machine.builtin.timer_table import TICK
from raftlog.machine.result import Kind
from raftlog.machine.seal import SEALED, SealAction, SealChange
from raftlog.recovery.archive.reading.commands import CommandFilter, describe
from raftlog.server.console.log_entries import entry_rows
from raftlog.shards.dividing.children import Division
from tests.support.logs import Log, Replica, snapshot
from tests.support.split_points import Points

SECRET, LATER = b"hush" * 8, b"mute" * 8


class NewerPoints(Points, predecessor=Points):
    name = "Points"
    version = 2

    def migrate(self, old: Points) -> None:
        pass


def apply(replica, command):
    [result] = replica.applier.apply(replica.log.entry(command))
    return result


def change_seal(replica, action):
    apply(replica, SealChange(action, ClusterId(1), 1).command)


def secret_of(applier):
    assert applier._runner.context._secret == applier.tables.secrets.secret
    return applier.tables.secrets.secret


def test_commands_get_the_last_secret_after_a_restore_and_a_migration():
    replica = Replica(NewerPoints)
    apply(replica, declaration_of(LATER, 0))
    apply(replica, declaration_of(SECRET, 0))
    assert secret_of(replica.applier) == SECRET
    pieces = snapshot(replica.applier)
    replica.applier.reset()
    assert secret_of(replica.applier) == b""
    replica.applier.restore(pieces)
    assert secret_of(replica.applier) == SECRET
    replica.applier.apply(replica.log.rise(version=2))
    assert type(replica.state) is NewerPoints
    assert secret_of(replica.applier) == SECRET


def test_the_first_hash_seed_stays():
    replica = Replica(Points)
    for seed in (0, 5, 6, 0):
        apply(replica, declaration_of(SECRET, seed))
    assert replica.applier.tables.secrets.hash_seed == 5


def test_an_earlier_level_has_no_table():
    replica = Replica(Points, level=LOGS_SECRETS - 1)
    assert apply(replica, declaration_of(SECRET, 0)).kind is Kind.BAD_COMMAND
    assert secret_of(replica.applier) == b""


def test_a_client_cannot_declare():
    assert Applier(Points).checks.rejections([declaration_of(SECRET, 0)])[0].kind is Kind.BAD_COMMAND


def test_children_inherit_the_secret_of_the_seal_and_the_parent_keeps_its_table():
    replica = Replica(Points)
    apply(replica, declaration_of(SECRET, 0))
    change_seal(replica, SealAction.SEAL)
    assert apply(replica, declaration_of(LATER, 0)) == SEALED
    division = Division({0: GroupId(5), 1: GroupId(6)}, 2)
    for child in division.of_snapshot(replica.applier, snapshot(replica.applier)):
        (applier := Applier(Points, group=child.group)).restore(child.pieces)
        assert secret_of(applier) == SECRET
    change_seal(replica, SealAction.RELEASE)
    assert secret_of(replica.applier) == SECRET
    assert apply(replica, declaration_of(LATER, 0)).kind is Kind.OK


def test_a_declaration_is_no_call():
    assert not has_calls(Log().entry(declaration_of(SECRET, 7)))
    assert has_calls(Log().entry(TICK))


def test_views_of_the_log_show_neither_value():
    entry = Log().entry(command := declaration_of(SECRET, 987654321))
    shown = repr((entry_rows([entry], {}, Points, 10), describe("points", entry, 0, command, None, Points())))
    assert "secret declare" in shown
    assert "hush" not in shown
    assert "987654321" not in shown
    assert not any(CommandFilter(text=text, internal=True).matches(command) for text in ("hush", "9876"))
