"""Generates requests for the gRPC service `Admin` from its descriptors, and sends them to two nodes.

Nodes dial the addresses in these requests, open the paths and import the classes. So such a field gets only a port or
folder that the test owns, a class of the test, or a text that is no address at all, and is never mutated.
"""

import socket
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from raftlog.admin.methods import METHODS
from raftlog.core.versions import LEVEL
from raftlog.node.membership.removal import Removed
from raftlog.pb import admin_pb2 as pb
from tests.raftlog.server.fuzz import machines
from tests.raftlog.server.fuzz.frames import call_unary
from tests.raftlog.server.fuzz.harness import ADMIN, Request, Run, Target
from tests.raftlog.server.fuzz.values import FLOATS, Values

_NO_ADDRESSES = ["", "[", "[\0", "[é\n", "[" + "x" * 300]
"""gRPC would resolve almost any other text as a host name, but cannot parse a bracket that is never closed."""
_SPECS = [
    *(f"{machines.__name__}:{name}" for name in ("Shop", "CheckedShop", "KeyValue", "Locks")),
    *(f"{machines.__name__}:{name}" for name in ("Order", "Machine", "", "a.b", "\0")),
    *(f"raftlog_fuzz_missing{suffix}" for suffix in ("", ":A", ".a:A", "..:A", "/a.py:A", "\0:A", "é" * 150 + ":A")),
    "", ":", ".:A",
]  # fmt: skip
_NAMES = ["kv", "shop", "carts", "carts.0", "a", "b", "node", ""]
_NEVER_MUTATED = {"Initialise", "Join", "ChangeMembership", "AddMachine", "ReportArchive"}
_REQUESTS_PER_CHECK = 100


class AdminRequests:
    """Generates operators' requests for a member of a cluster, and for a node that waits to be initialised."""

    def __init__(
        self, member: Target, waiting: Target, values: Values, closed_port: int, *, is_gentle: bool
    ) -> None:
        """Create the generator. If `is_gentle`, no request makes the cluster depend on another node."""
        self._member = member
        self._waiting = waiting
        self._values = values
        self._closed_address = f"127.0.0.1:{closed_port}"
        self._is_gentle = is_gentle

    def __call__(self) -> Request:
        values = self._values
        target = values.pick(self._member, self._member, self._waiting)
        method = values.pick(*METHODS, "ChangeMembership", "ChangeMembership", "ReportArchive")
        if method == "Snapshot" and values.chance(0.8):  # each snapshot starts a process
            method = "ReadSnapshot"
        message = self._fill(METHODS[method].request.kind())
        if values.chance(0.6):
            self._make_plausible(message, target)
        if method == "Initialise" and target is self._waiting:
            # Raft assumes one log per cluster id. A node that meets a second log with its id must stop.
            message.cluster_id = values.mostly(7, values.unsigned())
        if method == "ChangeMembership" and self._is_gentle:
            message.force = False
        encoded = message.SerializeToString()
        if method not in _NEVER_MUTATED:
            encoded = values.maybe_mutate(encoded)
        token = values.mostly(ADMIN, target.token(values))
        description = target.folder.name, method, token, encoded
        return Request(description, partial(call_unary, target, f"Admin/{method}", encoded, token))

    def _make_plausible(self, message: Any, target: Target) -> None:
        """Repair most of a message, because few changes in which every field is arbitrary would be accepted."""
        values = self._values
        match message:
            case pb.InitialiseRequest():
                del message.voters[values.pick(0, 0, 1) :]
                self._fill(message.voters.add()).id = target.server.node_id
                message.does.vocabulary = values.mostly(1, 2)
            case pb.ChangeMembershipRequest():
                message.ClearField("expected")
                message.group = values.mostly(0, 1)
                del message.changes[:]
                for change in values.some(message.changes.add, values.mostly(1, 3)):
                    kind = values.pick("add", "add", "describe", "replace", "promote", "demote", "remove")
                    if kind == "replace":
                        change.replace.node = self._member_id()
                        self._describe(change.replace.by, self._node_id())
                    elif kind in ("add", "describe"):
                        self._describe(
                            getattr(change, kind), self._node_id() if kind == "add" else self._member_id()
                        )
                    else:
                        setattr(change, kind, self._member_id())
            case pb.PlacementChange():
                kept = values.pick(
                    ["drain"], ["undrain"], ["machine", "replicas"], ["repair_after", "paused"]
                )
                message.machine = values.pick("carts", "a", "b")
                message.drain[:] = message.undrain[:] = [self._member_id()]
                for field in message.DESCRIPTOR.fields:
                    if field.name not in (*kept, "dry_run"):
                        message.ClearField(field.name)
            case pb.AddMachineRequest():
                message.name, message.spec = values.pick("a", "b", "c", ""), values.pick(*_SPECS[:4])
                message.shards, message.replicas = values.pick(0, 0, 2), values.pick(0, 1, message.replicas)
                message.attached = values.pick(0, 0, 0, 2)
            case pb.TransferRequest():
                message.target = self._member_id()

    def _describe(self, member: pb.Member, node: int) -> None:
        self._fill(member).id = node
        member.name = self._values.pick(f"n{node % 10}", member.name)
        for target in (self._member, self._waiting):
            if node == target.server.node_id and not self._is_gentle and self._values.chance(0.7):
                member.peer_address = member.client_address = target.server.advertised

    def _fill(self, message: Message) -> Any:
        values = self._values
        for field in message.DESCRIPTOR.fields:
            if field.has_presence and values.chance(0.7 if field.containing_oneof else 0.3):
                continue
            holder = getattr(message, field.name)
            if field.is_repeated:
                for _ in range(values.pick(0, 1, 1, 1, 2, 3)):
                    if field.message_type:
                        self._fill(holder.add())
                    else:
                        holder.append(self._scalar(field))
            elif field.message_type:
                self._fill(holder)
            else:
                setattr(message, field.name, self._scalar(field))
        return message

    def _scalar(self, field: FieldDescriptor) -> Any:
        values, node = self._values, self._member.server.node
        match field.type, field.name:
            case field.TYPE_STRING, name:
                return self._text(name)
            case field.TYPE_BYTES, _:  # the catalog of a class's commands
                catalog = msgspec.msgpack.encode({"put": [None, None], values.text(): values.junk()})
                return values.pick(b"", b"", catalog, values.binary(), msgspec.msgpack.encode(values.junk()))
            case field.TYPE_BOOL, name:
                return values.chance(0.9 if name == "knows_splits" else 0.3)
            case field.TYPE_DOUBLE, _:
                return values.pick(*FLOATS)
            case field.TYPE_SINT64, _:
                return values.integer(high=(1 << 63) - 1)
            case field.TYPE_UINT32, "shards":  # a valid number of many hundreds would only be slow
                return values.pick(0, 0, 1, 2, 1025, (1 << 32) - 1)
            case field.TYPE_UINT32, "level":
                return values.pick(LEVEL, values.random.randint(0, LEVEL + 1), values.unsigned(32))
            case field.TYPE_UINT32, _:
                return values.unsigned(32)
            case field.TYPE_FIXED64, "cluster" | "cluster_id":
                return values.mostly(node.cluster_id, values.unsigned())
            case field.TYPE_FIXED64, "snapshot":
                newest = node.newest_snapshot(0)
                return values.pick(0, values.unsigned(), 0 if newest is None else newest.id.value)
            case field.TYPE_FIXED64, "replaces":
                return values.mostly(0, self._node_id())
            case field.TYPE_FIXED64, _:
                return self._node_id()
            case _, "group":
                return values.pick(0, values.pick(*node.groups()), values.unsigned())
            case _:
                return values.unsigned()

    def _node_id(self) -> int:
        values = self._values
        return values.pick(self._member.server.node_id, self._waiting.server.node_id, 1, 2, values.unsigned())

    def _member_id(self) -> int:
        return self._values.pick(*self._member.server.node.member_ids(0))

    def _text(self, field: str) -> str:
        values = self._values
        match field:
            case "peer_address" | "client_address" | "via" | "host":
                servers = [] if self._is_gentle else [self._member.server, self._waiting.server]
                return values.pick(
                    self._closed_address,
                    values.pick(*_NO_ADDRESSES),
                    *(server.advertised for server in servers),
                )
            case "place":
                return str(self._member.folder / values.pick("archive", "é\n", "x" * 600))
            case "spec":
                return values.pick(*_SPECS[:4], values.pick(*_SPECS))
            case "name" | "machine" | "replaces" | "move" | "cancel" | "unpin":
                return values.pick(values.pick(*_NAMES), values.text())
            case "trouble":
                return values.text()
        raise AssertionError(f"decide whether a node may dial or open the field {field}")


async def fuzz_admin(folder: Path, seed: int, count: int) -> int:
    """Send up to `count` requests to a new cluster and a waiting node, and return their number."""
    member, waiting = Target(folder / "member", has_access_list=seed % 4 == 3), Target(folder / "waiting")
    run = Run(seed)
    with run.verdict(member, waiting), socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))  # reserves a port that refuses connections
        is_healthy = False
        try:
            async with member.running(single_node=True), waiting.running(name="waiting"):
                await member.add_machines(
                    {"shop": machines.Shop}, {"carts": machines.KeyValue} if seed % 3 else {}
                )
                requests = AdminRequests(
                    member, waiting, run.values, closed.getsockname()[1], is_gentle=seed % 2 == 1
                )
                while run.sent < count:
                    await run.send(_REQUESTS_PER_CHECK, requests)
                    await member.check_pages()
                    await waiting.check_pages()
                if is_healthy := _decides_alone(member):
                    await member.check_service()
            for target in (waiting,) if is_healthy else (waiting, member):
                async with target.running(name=target.server.options.name):
                    await target.check_pages()
        except* Removed:
            pass  # a valid change has removed a node, which then stops
        if is_healthy:
            async with member.recovered():
                pass
    return run.sent


def _decides_alone(target: Target) -> bool:
    """Return whether a node is the only voter of every group. Valid changes may give that role to absent nodes."""
    node, own = target.server.node, (target.server.node_id,)
    memberships = [node.replica(group).membership for group in node.groups()]
    is_only_voter = all(membership.voters == own and not membership.outgoing for membership in memberships)
    placements = node.machines.listed.placements.values()
    return is_only_voter and all(placement.nodes == placement.wanted == own for placement in placements)
