"""Unary calls to a node's gRPC port, as grpcurl makes them."""

from typing import Any

from raftlog.pb import client_pb2 as pb
from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.tls import TlsFiles


def json_request(method: str, arguments: str = "", **fields: Any) -> pb.CallRequest:
    return pb.CallRequest(json=pb.JsonCall(method=method, arguments=arguments), **fields)


async def call(address: str, method: str, *arguments: object, tls: TlsFiles | None = None) -> pb.CallReply:
    """Call a method of the node's machine, with each argument as a word."""
    request = pb.CallRequest(
        json=pb.JsonCall(method=method, words=[str(each).encode() for each in arguments])
    )
    dialer = GrpcDialer(tls=tls)
    reply = await dialer.call(address, "/raftlog.pb.Log/Call", request.SerializeToString(), timeout=30)
    return pb.CallReply.FromString(reply)
