"""`Services`, which has one method for each RPC of etcd.proto, and knows nothing of sockets."""

from collections.abc import AsyncIterator, Awaitable, Callable

from raft_etcd import etcd_pb2 as pb
from raft_etcd.errors import Reason
from raft_etcd.machine import Etcd
from raft_etcd.replica import Replica
from raft_etcd.validation import Operation, is_read_only
from raft_etcd.watch import WatchStream
from raftlog import OwnNode

VERSION = "3.5.13"
"""Clients enable features by version. Kubernetes relies on progress requests from this version on."""
MAX_REQUEST_BYTES = 1536 << 10


class Services:
    """Translates requests into calls of `Etcd`. Every method may raise `EtcdError`."""

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._replica = Replica(node)

    async def announce(self) -> None:
        """Publish this node's URL for `member_list`."""
        await self._replica.call(Etcd.announce, str(self._node.id), f"http://{self._node.advertised}")

    async def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        run = self._replica.read_locally if request.serializable else self._replica.call
        return pb.RangeResponse.FromString(await run(Etcd.read, _body(request)))

    async def put(self, request: pb.PutRequest) -> pb.PutResponse:
        return pb.PutResponse.FromString(await self._replica.call(Etcd.put, _body(request)))

    async def delete_range(self, request: pb.DeleteRangeRequest) -> pb.DeleteRangeResponse:
        return pb.DeleteRangeResponse.FromString(await self._replica.call(Etcd.delete, _body(request)))

    async def txn(self, request: pb.TxnRequest) -> pb.TxnResponse:
        if not is_read_only(request):
            return pb.TxnResponse.FromString(await self._replica.call(Etcd.txn, _body(request)))
        reads = [each.range for each in (*request.success, *request.failure)]
        is_serializable = reads and all(read.serializable for read in reads)
        run = self._replica.read_locally if is_serializable else self._replica.call
        return pb.TxnResponse.FromString(await run(Etcd.read_txn, _body(request)))

    async def compact(self, request: pb.CompactRequest) -> pb.HeaderResponse:
        revision = await self._replica.call(Etcd.compact, request.revision)
        return pb.HeaderResponse(header=pb.ResponseHeader(revision=revision))

    async def watch(
        self,
        requests: AsyncIterator[pb.WatchRequest],
        send: Callable[[pb.WatchResponse], Awaitable[None]],
        *,
        needs_leader: bool = False,
    ) -> None:
        await WatchStream(self._replica, send).serve(requests, needs_leader=needs_leader)

    async def lease_grant(self, request: pb.LeaseGrantRequest) -> pb.LeaseResponse:
        return pb.LeaseResponse.FromString(await self._replica.call(Etcd.grant, request.id, request.ttl))

    async def lease_revoke(self, request: pb.LeaseId) -> pb.HeaderResponse:
        revision = await self._replica.call(Etcd.revoke, request.id)
        return pb.HeaderResponse(header=pb.ResponseHeader(revision=revision))

    async def lease_keep_alive(self, request: pb.LeaseId) -> pb.LeaseResponse:
        return pb.LeaseResponse.FromString(await self._replica.call(Etcd.keep_alive, request.id))

    async def lease_time_to_live(self, request: pb.LeaseTimeToLiveRequest) -> pb.LeaseResponse:
        return pb.LeaseResponse.FromString(
            await self._replica.call(Etcd.time_to_live, request.id, request.keys)
        )

    async def lease_leases(self, request: pb.Empty) -> pb.LeaseListResponse:
        return pb.LeaseListResponse.FromString(await self._replica.call(Etcd.list_leases))

    async def member_list(self, request: pb.Empty) -> pb.MemberListResponse:
        urls = (await self._replica.read_locally(Etcd.summary)).client_urls
        return pb.MemberListResponse(
            members=[
                pb.Member(
                    id=member.id,
                    name=member.name,
                    peer_urls=[f"http://{member.peer_address}"],
                    client_urls=[url] if (url := urls.get(str(member.id))) else [],
                    is_learner=not member.is_voter,
                )
                for member in self._node.status(0).members
            ]
        )

    async def status(self, request: pb.Empty) -> pb.StatusResponse:
        summary, status = await self._replica.read_locally(Etcd.summary), self._node.status(0)
        size = max(summary.size, 1)  # etcd's file is never empty, so a client may divide by its size
        return pb.StatusResponse(
            header=pb.ResponseHeader(revision=summary.revision),
            version=VERSION,
            db_size=size,
            db_size_in_use=size,
            leader=status.leader or 0,
            raft_index=status.committed,
            raft_term=status.term,
            raft_applied_index=status.applied,
            is_learner=any(each.id == self._node.id and not each.is_voter for each in status.members),
        )

    async def alarm(self, request: pb.AlarmRequest) -> pb.HeaderResponse:
        """Report no alarms, which health checks ask for. A full store needs no reset once it has space again."""
        if request.action == request.ACTIVATE:
            raise Reason.NO_ALARMS.error()
        return pb.HeaderResponse()


def _body(request: Operation) -> bytes:
    if request.ByteSize() > MAX_REQUEST_BYTES:
        raise Reason.REQUEST_TOO_LARGE.error()
    return request.SerializeToString()
