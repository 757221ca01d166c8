"""When leaders log a secret."""

import asyncio
from types import SimpleNamespace

from raftlog import Machine
from raftlog.core.ids import META_GROUP, ClusterId
from raftlog.core.versions import LEVEL, LOGS_SECRETS
from raftlog.machine.seal import SealAction, SealChange
from raftlog.node.calls.secret_declaration import SecretDeclaration
from statemachines.kv import KeyValue
from tests.support.cluster import leader_of, node_of, run_cluster, wait_for_leader
from tests.support.logs import Replica


class Empty(Machine):
    pass


class NewerEmpty(Empty, predecessor=Empty):
    name = "Empty"
    version = 2

    def migrate(self, old: Empty) -> None:
        pass


class OwnStore(KeyValue):
    pass


def applier_of(host):
    return node_of(host).replica(META_GROUP).applier


async def secrets_of(world):
    await asyncio.sleep(1)
    return {applier_of(host).tables.secrets.secret for host in world.hosts if host.node}


def test_each_leader_logs_a_new_secret_without_waiting_for_a_command():
    async def scenario(world):
        [first] = await secrets_of(world)
        await leader_of(world).crash()
        await wait_for_leader(world, among=[host for host in world.hosts if host.node])
        [second] = await secrets_of(world)
        assert len(first) == len(second) == 32
        assert first != second

    run_cluster(scenario, machine=OwnStore, first_level=LEVEL)


def test_the_log_of_a_ready_made_class_or_an_earlier_level_has_no_secret():
    assert run_cluster(secrets_of, machine=KeyValue, first_level=LEVEL) == {b""}
    assert run_cluster(secrets_of, machine=OwnStore, level=LOGS_SECRETS - 1) == {b""}


def test_a_secret_precedes_a_migration_that_becomes_possible_together_with_the_level(monkeypatch):
    from raftlog.machine.applying.migrations import Migrations

    seen, migrate = [], Migrations.migrate
    monkeypatch.setattr(
        Migrations,
        "migrate",
        lambda self, index: (seen.append(self._runner.context._secret), migrate(self, index)),
    )
    [secret] = run_cluster(secrets_of, machine=NewerEmpty, first_level=LOGS_SECRETS - 1)
    assert seen == [secret] * 3


def test_a_leader_declares_again_after_a_seal_that_may_have_rejected_its_secret():
    def change_seal(action):
        replica.applier.apply(replica.log.entry(SealChange(action, ClusterId(1), 1).command))

    replica = Replica(Empty)
    seeds = SimpleNamespace(of_cluster=0, own=0)
    context = SimpleNamespace(hash_seeds=seeds, clock=SimpleNamespace(entropy=lambda: 1))
    state = SimpleNamespace(group=1, term=2, membership=SimpleNamespace(versions=replica.applier.versions))
    declaration = SecretDeclaration(context, SimpleNamespace(leads=True, state=state), replica.applier)
    declaration.declared_in = state.term
    assert declaration.due_declaration() is None
    change_seal(SealAction.SEAL)
    assert declaration.due_declaration() is None
    change_seal(SealAction.LIFT)
    assert declaration.due_declaration() is not None
