"""The state machine is deterministic, and keeps its invariants through faults, snapshots and restores."""

from random import Random

import pytest
from raft_etcd import etcd_pb2 as pb
from raft_etcd.errors import EtcdError
from raft_etcd.machine import OVERHEAD, Etcd

from jepsen_like import simulate
from raftlog import Context, check_machine, encode_call
from tests.examples.etcd.clients import ALL
from tests.examples.etcd.random_requests import LEASES, RandomRequests


def random_call(random):
    requests = RandomRequests(random)
    return random.choice(
        (
            (Etcd.put, pb.PutRequest(**requests.put()).SerializeToString()),
            (Etcd.put, pb.PutRequest(key=b"a", lease=random.choice(LEASES)).SerializeToString()),
            (Etcd.txn, pb.TxnRequest(**requests.txn()).SerializeToString()),
            (Etcd.txn, random.randbytes(3)),
            (Etcd.compact, random.randrange(30)),
            (Etcd.grant, random.choice((0, *LEASES)), 2),
        )
    )


def invariant(machines):
    for etcd in machines:
        sizes = [version.size for history in etcd.histories.values() for version in history]
        assert etcd.size == sum(sizes) + OVERHEAD * len(etcd.leases)
        leased = {key: history[-1].lease for key, history in etcd.histories.items() if history[-1].lease}
        assert leased == {key: id for id, lease in etcd.leases.items() for key in lease.keys}
        assert {each.mod_revision for each in etcd.changes} == set(
            range(max(etcd.compacted, 2), etcd.revision + 1)
        )


@pytest.mark.slow
def test_replicas_agree():
    random = Random(0)
    commands = [encode_call(*random_call(random)) for _ in range(100)]
    queries = [
        encode_call(Etcd.read, pb.RangeRequest(**ALL).SerializeToString()),
        encode_call(Etcd.changes_from, 1),
    ]
    check_machine(Etcd, commands, queries=queries, invariant=invariant)


@pytest.mark.slow
def test_the_invariants_hold_under_faults():
    async def workload(client, random):
        await client.call(*random_call(random))

    simulate(Etcd, workload, seeds=1, span="10s", invariant=invariant, slow=None)


@pytest.mark.parametrize(
    "fields, error",
    [
        ({"success": [{"txn": {"success": [{"delete_range": ALL}] * 40}}] * 40}, "too many operations"),
        ({"success": [{"range": {**ALL, "sort_target": 9}}]}, "invalid sort option"),
        ({"compare": [{**ALL, "target": -1}]}, "malformed"),
    ],
)
def test_an_unreasonable_transaction_gets_a_declared_error(fields, error):
    with pytest.raises(EtcdError, match=error):
        Etcd().txn(pb.TxnRequest(**fields).SerializeToString())


def test_a_restore_compacts_the_revisions_of_the_lost_history():
    etcd, context = Etcd(), Context()
    etcd.put(pb.PutRequest(key=b"a").SerializeToString())
    context.log_time = 10**15
    etcd.begin_history(context)
    response = pb.RangeResponse.FromString(etcd.read(pb.RangeRequest(**ALL).SerializeToString()))
    assert (response.header.revision, response.count) == (10**15, 1)
    with pytest.raises(EtcdError, match="compacted"):
        etcd.read(pb.RangeRequest(**ALL, revision=3).SerializeToString())
