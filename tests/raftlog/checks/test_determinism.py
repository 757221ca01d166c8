"""`check_machine` reports machines that are not deterministic, and accepts those that are."""

import cProfile
from collections.abc import Sequence
from itertools import count
from typing import Any

import pytest

from raftlog.checks import determinism, replicas
from raftlog.checks.detectors.host_reads import run_watched
from raftlog.checks.determinism import CheckFailed, check_machine
from raftlog.machine.calls import encode_call
from raftlog.machine.method import command
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import MachineRefused
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from tests.raftlog.checks import careless as m

NAMES = [f"name-{n}" for n in range(20)]


@pytest.mark.medium
def test_good_machines_pass() -> None:
    draws = [encode_call(m.Good.draw, name) for name in ["b", "a", "c"] * 4]
    oldest = encode_call(m.Good.oldest)
    check_machine(m.Good, [oldest, *draws, oldest, b"garbage"], queries=[encode_call(m.Good.read, "a")])
    adds = [encode_call(Counter.add, n) for n in (3, -1, 0)]
    check_machine(Counter, adds, queries=[encode_call(Counter.read)], hash_seeds=())
    puts = [encode_call(KeyValue.put, name, name.encode()) for name in reversed(NAMES)]
    more = [
        encode_call(KeyValue.delete, NAMES[3]),
        encode_call(KeyValue.compare_and_set, NAMES[4], b"wrong", b"x"),
        encode_call(KeyValue.compare_and_set, NAMES[4], NAMES[4].encode(), b"x"),
        encode_call(KeyValue.put, "k" * 2000, b"x"),
        encode_call(KeyValue.set_if_version, NAMES[5], 1, b"x"),
    ]
    check_machine(
        KeyValue, puts + more, queries=[encode_call(KeyValue.scan), encode_call(KeyValue.get, NAMES[0])]
    )


def calls(method: Any, *arguments: object) -> list[bytes]:
    """A call of the method with each of these."""
    return [encode_call(method, each) for each in arguments]


BAD: list[tuple[type[Machine], Sequence[bytes], str]] = [
    (m.Gossip, [encode_call(m.Gossip.tell, NAMES)], "events differ in another process with another hash"),
    (m.HashOrderedSnapshot, calls(m.HashOrderedSnapshot.add, *NAMES), "leaves another state"),
    (m.Forgetful, calls(m.Forgetful.add, *NAMES), r"\(command 1\) returns 2, but 1 on a replica restored"),
    (m.Silent, calls(m.Silent.add, *NAMES), "after entry 1 differs after .*: Silent.count returns 1, but then 0"),
    (
        m.Hasty,
        [encode_call(m.Hasty.take)] * 3,
        r"Hasty.take\(\) \(command 2\) changed the state and then raised Refused\(\), in .*careless.py:\d+\)",
    ),
    (m.Liar, [encode_call(m.Liar.read)], "Liar.read.* does not match its annotation: Expected `int`, got `str`"),
    (m.Meddler, [encode_call(m.Meddler.nothing)], "Meddler.read is a query and changed the state"),
    (
        m.Buggy,
        calls(m.Buggy.divide, 1, 0),
        r"Buggy.divide\(0\) \(command 1\) raised ZeroDivisionError: .*, in Buggy.divide \(.*careless.py:\d+\)",
    ),
    (
        m.HashOrder,
        calls(m.HashOrder.add, *NAMES),
        r"HashOrder.add\(.*\) returns \[.*\] here and \[.*\] in another process with another .* the order of a set and",
    ),
    (m.Shared, calls(m.Shared.add, "a", "a"), "same log: Shared.add .* uses Shared.totals: it is not part of the"),
    (
        m.Global,
        [*calls(m.Global.join, "a"), *calls(m.Global.is_member, "a", "a", "a")],
        r"is_member\(.* returns True here and False .* uses .*careless.MEMBERS: it is not part of the instance",
    ),
    (
        m.KeepsHashOrder,
        [encode_call(m.KeepsHashOrder.merge, NAMES)],
        r"leaves another state in another process with another hash seed: names is \['name-.* here and \['name-",
    ),
    (
        m.Filed,
        [encode_call(m.Filed.keep, "a", m.Note("x"))] * 2,
        r"one Note would be both in Filed.newest and in Filed.by_name\['a'\], .* in Filed.keep \(.*careless.py:\d+\)",
    ),
    (m.Lazy, [encode_call(m.Lazy.add)], r"after Lazy.add\(\) \(command 0\) .* Lazy.cache is set but not"),
    (m.Showing, calls(m.Showing.add, *NAMES), r"what Showing.capture\(\) gave .* is changed by entry 2: return"),
]  # fmt: skip
BY_HASH_SEED = (m.Gossip, m.HashOrder, m.KeepsHashOrder)


@pytest.mark.medium
@pytest.mark.parametrize("machine,commands,sentence", BAD, ids=[bad[0].__name__ for bad in BAD])
def test_each_careless_machine_is_found(
    machine: type[Machine], commands: Sequence[bytes], sentence: str
) -> None:
    with pytest.raises(CheckFailed, match=sentence):
        check_machine(
            machine,
            commands,
            hash_seeds=(1, 2) if machine in (*BY_HASH_SEED, m.HashOrderedSnapshot) else None,
        )


@pytest.mark.medium
@pytest.mark.parametrize("machine,commands", [bad[:2] for bad in BAD if bad[0] in BY_HASH_SEED])
def test_the_hash_seed_is_no_defect_by_default(machine: type[Machine], commands: Sequence[bytes]) -> None:
    check_machine(machine, commands)


def test_faults_may_be_allowed() -> None:
    bodies = [encode_call(m.Buggy.divide, by) for by in (1, 0, 2)]
    check_machine(m.Buggy, bodies, faults=True, hash_seeds=())


def test_a_class_that_cannot_be_imported_is_named() -> None:
    class Local(Counter):
        pass

    with pytest.raises(
        CheckFailed,
        match=r"is defined inside a function; .* with hash_seeds=\(\)",
    ):
        check_machine(Local, [encode_call(Local.add, 1)])


EFFECTS = [
    ("file", r"_noted \(.*\) uses open\(\): a command must not change a file, .* in a handler of events"),
    ("environment", r"<lambda> \(careless.py, line \d+\) uses os.environ: every node has its own value"),
    ("home", r"uses pathlib.Path.home\(\): every node has its own value"),
    ("pid", r"Worldly.do \(careless.py, line \d+\) uses os.getpid\(\)"),
    ("host", r"uses socket.gethostname\(\)"),
    ("thread", r"uses .*Thread.start\(\)"),
    ("process", r"uses subprocess.run\(\)"),
    ("mail", r"uses smtplib.SMTP.*\(\)"),
    ("web", r"uses urllib.request.urlopen\(\)"),
]


@pytest.mark.parametrize("deed, sentence", EFFECTS)
@pytest.mark.new_interpreters  # the replaced step of `Popen` would count as the user's code
def test_effects_of_commands_are_found(deed: str, sentence: str) -> None:
    with pytest.raises(CheckFailed, match=rf"Worldly.do\('{deed}'\) \(command 0\): .*{sentence}"):
        check_machine(m.Worldly, [encode_call(m.Worldly.do, deed)], hash_seeds=())


def test_cprofile_goes_on_after_a_command() -> None:
    def afterwards(): ...

    with cProfile.Profile() as profile:
        run_watched(int)
        afterwards()
    assert afterwards.__code__ in [entry.code for entry in profile.getstats()]


def test_a_command_cannot_hide_a_read_of_its_host() -> None:
    with pytest.raises(CheckFailed, match=r"uses os.getpid\(\)"):
        check_machine(m.Worldly, [encode_call(m.Worldly.hide)], hash_seeds=())


def test_no_command_runs_after_one_with_an_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    ran: list[int] = []
    monkeypatch.setitem(m.DEEDS, "noted", lambda: (ran.append(1), m.DEEDS["pid"]()))
    with pytest.raises(CheckFailed, match=r"uses os.getpid\(\)"):
        check_machine(m.Worldly, [encode_call(m.Worldly.do, "noted")] * 2, hash_seeds=())
    assert ran == [1]


@pytest.mark.parametrize("deed", ["innocent", "time", "today", "chance", "uuid", "print", "sleep"])
def test_logging_imports_clocks_and_chance_are_no_effects(deed: str) -> None:
    check_machine(m.Worldly, [encode_call(m.Worldly.do, deed)], hash_seeds=())


@pytest.mark.medium
def test_the_local_time_zone_is_no_defect() -> None:
    check_machine(m.Local, [encode_call(m.Local.hour)])


def test_a_class_that_no_node_would_start_with_is_refused() -> None:
    with pytest.raises(MachineRefused, match=r"Unannotated.total is set but not annotated"):
        check_machine(m.Unannotated, [])


def test_commands_are_of_the_version_of_the_class() -> None:
    class Account(Machine):
        version = 2
        cents: int = 0

        @command
        def withdraw(self, context: Context, cents: int) -> None:
            if context.version >= 2 and cents > self.cents:
                raise KeyError(cents)
            self.cents -= cents

    with pytest.raises(CheckFailed, match="KeyError"):
        check_machine(Account, [encode_call(Account.withdraw, 5)], hash_seeds=())


def test_arguments_that_do_not_fit_are_no_check() -> None:
    with pytest.raises(
        CheckFailed, match=r"Counter.add \(command 0\) never ran: Counter.add\(amount\): Expected `int`"
    ):
        check_machine(Counter, [encode_call(Counter.add, "3")], hash_seeds=())


def test_a_command_that_computes_for_long_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replicas, "_thread_time", count(step=determinism.SLOW).__next__)
    with pytest.warns(determinism.SlowCommandWarning, match=r"Counter\.add computed for 1 s"):
        check_machine(Counter, [encode_call(Counter.add, 1)], hash_seeds=())
