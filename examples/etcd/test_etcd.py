"""The example on three real nodes: a watch and a lease outlive the leader, and the data survives a power failure."""

import grpc
import pytest
from raft_etcd import etcd_pb2 as pb
from raft_etcd.machine import Etcd


def call(channel, path, request, response_type, **options):
    """Send a request, and repeat it while the cluster is unavailable."""
    rpc = channel.unary_unary(
        f"/etcdserverpb.{path}", type(request).SerializeToString, response_type.FromString
    )
    for _ in range(20):
        try:
            return rpc(request, timeout=120, wait_for_ready=True, **options)
        except grpc.RpcError as error:
            if error.details() == "etcdserver: no leader" or error.code() != grpc.StatusCode.UNAVAILABLE:
                raise
    pytest.fail("the cluster remains unavailable")


@pytest.mark.raft_cluster(machine=Etcd, disk="volatile")
def test_a_watch_and_a_lease_outlive_the_leader(raft_cluster):
    followers = dict(zip(("n1", "n2", "n3"), raft_cluster.front_ends, strict=True))
    del followers[leader := raft_cluster.leader()]
    with grpc.insecure_channel(followers.popitem()[1]) as channel:
        lease = call(channel, "Lease/LeaseGrant", pb.LeaseGrantRequest(ttl=3600), pb.LeaseResponse).id
        watch = channel.stream_stream(
            "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
        )
        responses = watch(iter([pb.WatchRequest(create=pb.WatchCreate(key=b"tea"))]), timeout=300)
        assert next(responses).created

        raft_cluster.kill(leader)
        call(channel, "KV/Put", pb.PutRequest(key=b"tea", value=b"green", lease=lease), pb.PutResponse)
        assert next(responses).events[0].kv.value == b"green"
        with pytest.raises(grpc.RpcError, match="requested lease not found"):
            call(channel, "KV/Put", pb.PutRequest(key=b"tea", lease=lease ^ 1), pb.PutResponse)

        raft_cluster.kill(*followers)
        with pytest.raises(grpc.RpcError, match="no leader"):
            call(
                channel,
                "KV/Range",
                pb.RangeRequest(key=b"tea"),
                pb.RangeResponse,
                metadata=[("hasleader", "true")],
            )

        raft_cluster.kill()
        raft_cluster.heal()
        [found] = call(channel, "KV/Range", pb.RangeRequest(key=b"tea"), pb.RangeResponse).kvs
        assert (found.value, found.lease) == (b"green", lease)
    raft_cluster.check()
