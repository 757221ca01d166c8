"""All checks accept what the sandbox makes deterministic, and report what the sandbox rejects."""

import time

import pytest

from jepsen_like import SimulationFailed, simulate
from raftlog import CheckFailed, check_machine, check_upgrade, encode_call
from tests.raftlog.checks import naive_machines as m

pytestmark = pytest.mark.medium

OPEN = [encode_call(m.Desk.open, user, ["a", "b"]) for user in "abcd"]


def none_from_the_future(desks):
    assert all(ticket.due - 61 < time.time() < 2e9 for desk in desks for ticket in desk.tickets.values())


async def use_desk(client, random):
    user = random.choice("abc")
    await client.call(m.Desk.open, user, ["x", "y"])
    await client.call(m.Desk.retag, user, ["p", "q", "r"])
    await client.call(m.Desk.is_fresh, user)


@pytest.mark.slow
def test_a_naive_class_passes_check_machine():
    check_machine(m.Desk, invariant=none_from_the_future)


@pytest.mark.slow
def test_a_naive_class_passes_check_upgrade():
    check_upgrade(m.Desk, m.Desk)


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"workload": use_desk}, {"workload": use_desk, "split_to": 2}])
def test_a_naive_class_passes_a_simulation(options):
    simulate(m.Desk, seeds=1, span="3s", slow=None, invariant=none_from_the_future, **options)


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.raft_cluster(machine=m.Desk)
def test_a_naive_class_passes_on_real_nodes(raft_cluster):
    with raft_cluster.client() as client:
        ticket = client.call(m.Desk.open, "ann", ["x", "y"])
        raft_cluster.kill("leader")
        assert client.call(m.Desk.is_fresh, "ann")
        assert client.call(m.Desk.open, "bob", []).token != ticket.token
    raft_cluster.check()


def test_explicit_hash_seeds_find_the_order_of_a_set():
    with pytest.raises(CheckFailed, match=r"another hash seed: replicas diverge in Desk.open .* use sorted"):
        check_machine(m.Desk, OPEN, hash_seeds=(1, 2))


def test_the_order_of_a_set_hides_no_other_difference(tmp_path, monkeypatch):
    (tmp_path / "here").touch()
    monkeypatch.chdir(tmp_path)
    with pytest.raises(CheckFailed, match=r"exists\('a', 'here'\) .* with another working directory"):
        check_machine(m.Wandering, [*OPEN, encode_call(m.Wandering.exists, "a", "here")])


def test_generated_times_reach_the_expiry_of_a_command_without_a_context():
    with pytest.raises(CheckFailed, match="ZeroDivisionError"):
        check_machine(m.Coupon, hash_seeds=())


async def act(client, random):
    await client.execute(encode_call(m.Writing.act, "a"))


CHECKS = {
    "check_machine": lambda cls: check_machine(cls, faults=True),
    "check_upgrade": lambda cls: check_upgrade(cls, cls),
    "generated": lambda cls: simulate(cls, machine_faults=True),
    "cluster": lambda cls: simulate(cls, act, seeds=1, span="1s", faults=(), machine_faults=True),
}


@pytest.mark.parametrize(
    "check, machine",
    [
        (check, machine)
        for check in CHECKS
        for machine in (m.Calling, m.Writing, m.Hushed, m.Wrapping)
        if (check, machine) != ("check_upgrade", m.Wrapping)
    ],
)
def test_an_effect_is_reported_and_prevented(check, machine, tmp_path, monkeypatch):
    monkeypatch.setattr(m, "TARGET", tmp_path / "written")
    sentence = (
        r"\.act \(naive_machines.py, line \d+\) uses .*: a command must not (use the network|change a file)"
    )
    with pytest.raises((CheckFailed, SimulationFailed), match=sentence):
        CHECKS[check](machine)
    assert not m.TARGET.exists()
