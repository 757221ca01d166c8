"""`ClientStream`, a node's side of one client's stream: batching, limits, and errors for single calls."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from types import SimpleNamespace

import msgspec
import pytest

from raftlog.core.entry import Command
from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import ClusterId, GroupId
from raftlog.machine.event import Position
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.node.applying.watch_memory import WatchMemory
from raftlog.server.services import Service, ServiceLimits
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import (
    ClientFrame,
    NodeFrame,
    decode_node_frame,
    decode_runs,
    encode_client_frame,
    encode_rows,
)
from raftlog.transport.client.link import LinkBroken
from raftlog.transport.struct_codec import BadFrame
from tests.raftlog.server.services.memory_link import MemoryConnection, MemoryLink

pytestmark = pytest.mark.virtual_time

OK = Result(Kind.OK, b"done")


class Node:
    """A node that keeps every request until the test answers it."""

    cluster_id = ClusterId(77)
    machines = SimpleNamespace(listed=NO_GROUPS)

    def __init__(self) -> None:
        self.submitted: list[tuple[Sequence[Command], Callable[[Sequence[Result]], None]]] = []
        self.reads: list[tuple[Level, Callable[[Result | None], None]]] = []
        self.watch_memory = WatchMemory(lambda: 0)
        self.queried = 0
        self.answer_size = 1
        self.late: dict[bytes, asyncio.Future[Result]] = {}

    def serves(self, group: GroupId) -> bool:
        return group in (0, 5)

    def replica(self, group: GroupId) -> SimpleNamespace:
        return SimpleNamespace(call_observer=None)

    def no_group_reply(self, group: GroupId, *, expected: bool) -> Result:
        return refusal(Kind.FAILED, f"this node has no group {group}")

    def stamp(self, group: GroupId, commands: Sequence[Command], signatures: bytes) -> Sequence[Command]:
        return commands

    def check_queries(self, group: GroupId, queries: Sequence, signatures: bytes) -> tuple[Sequence, dict]:
        return queries, {}

    def rejections(self, group: GroupId, commands: Sequence[Command]) -> dict[int, Result]:
        return {
            at: refusal(Kind.BAD_COMMAND, "it is bad")
            for at, command in enumerate(commands)
            if command.body == b"bad"
        }

    def check(self, group: GroupId, command: Command) -> Result | None:
        return (
            None if command.body == b"fits" else refusal(Kind.BAD_COMMAND, f"{command.body!r} does not fit")
        )

    def submit(
        self, group: GroupId, commands: Sequence[Command], done: Callable[[Sequence[Result]], None]
    ) -> None:
        self.submitted.append((commands, done))

    def read(self, group: GroupId, level: Level, done: Callable[[Result | None], None]) -> None:
        self.reads.append((level, done))

    def query(
        self, group: GroupId, machine: int, body: bytes, caller=None
    ) -> "Result | asyncio.Future[Result]":
        self.queried += 1
        return self.late.get(body) or Result(Kind.OK, body * self.answer_size)

    def on_caller_left(self, group: GroupId) -> None:
        pass

    def query_many(self, group: GroupId, calls: object, caller=None) -> None:
        return None

    def position(self, group: GroupId) -> Position:
        return Position(self.status_frame(group).applied + 1)

    def status_frame(self, group: GroupId) -> NodeFrame:
        return NodeFrame(group=group, cluster_id=self.cluster_id, applied=40 + group, reflected=50 + group)

    def answer_all(self, result: Result = OK) -> None:
        """Answer everything that was submitted so far."""
        submitted, self.submitted = self.submitted, []
        for commands, done in submitted:
            done([result] * len(commands))


def frame(
    commands: Sequence[bytes] = (),
    queries: Sequence[bytes] = (),
    *,
    first: int = 1,
    group: int = 0,
    cluster: int = 0,
    version: int = 1,
    level: int = 0,
) -> bytes:
    """A client's frame with these bodies."""
    return encode_client_frame(
        ClientFrame(
            protocol_version=version,
            group=GroupId(group),
            cluster_id=ClusterId(cluster),
            first_call=first,
            commands=encode_rows([(9, first + i, 1, 1, 1, body) for i, body in enumerate(commands)]),
            queries=encode_rows([(level, 1, 1, body) for body in queries]),
        )
    )


async def receive_answers(link: MemoryLink, count: int) -> dict[int, Result]:
    """The next `count` answers, by call."""
    found: dict[int, Result] = {}
    while len(found) < count:
        sent = await link.receive()
        assert sent is not None, f"the node hung up after {sorted(found)}"
        for first, results in decode_runs(decode_node_frame(sent).replies):
            for call, result in enumerate(results, first):
                assert call not in found, f"call {call} was answered twice"
                found[call] = result
    return found


def reason(result: Result) -> str:
    """The sentence of a refusal."""
    return msgspec.msgpack.decode(result.body, type=Refusal).reason


@asynccontextmanager
async def served_stream(
    limits: ServiceLimits | None = None, room: int = 1_000
) -> AsyncIterator[tuple[Node, MemoryConnection]]:
    """A node and a served stream; at the end the connection is cut, and the service leaves."""
    node, connection = Node(), MemoryConnection(room)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(Service(node, limits=limits).serve_link(connection.node))
        yield node, connection
        connection.cut()
        await run_ready_tasks()
        node.answer_all()  # a stream that is full hears of the cut when it sends the next answer


async def run_ready_tasks() -> None:
    """Run all tasks until each of them waits."""
    await asyncio.sleep(0.001)


async def test_a_frame_of_commands_is_one_batch_and_is_answered_in_one_frame() -> None:
    async with served_stream() as (node, connection):
        await connection.client.send(frame([b"a", b"b", b"c"], first=10, cluster=77))
        await run_ready_tasks()
        ((commands, done),) = node.submitted
        assert [command.body for command in commands] == [b"a", b"b", b"c"]
        node.submitted.clear()
        done([Result(Kind.OK, b"1"), Result(Kind.ERROR, b"2"), Result(Kind.OK, b"3")])
        sent = await connection.client.receive()
        answered = decode_node_frame(sent)
        assert answered.applied == 40
        ((first, results),) = decode_runs(answered.replies)
        assert (first, [result.body for result in results]) == (10, [b"1", b"2", b"3"])


async def test_answers_that_are_ready_during_a_send_share_the_next_frame() -> None:
    async with served_stream() as (node, connection):
        for call in range(20):
            await connection.client.send(frame([b"a"], first=call))
        await run_ready_tasks()
        node.answer_all()
        await run_ready_tasks()
        sent = await connection.client.receive()
        assert sum(len(results) for _, results in decode_runs(decode_node_frame(sent).replies)) == 20


async def test_answers_are_sent_in_the_order_in_which_calls_finish() -> None:
    async with served_stream() as (node, connection):
        await connection.client.send(frame([b"slow"], first=1))
        await connection.client.send(frame([b"fast"], first=2))
        await run_ready_tasks()
        node.submitted.pop(1)[1]([OK])
        assert list(await receive_answers(connection.client, 1)) == [2]
        node.answer_all()
        assert list(await receive_answers(connection.client, 1)) == [1]


async def test_queries_of_a_frame_share_one_read() -> None:
    async with served_stream() as (node, connection):
        await connection.client.send(frame([b"c"], [b"q1", b"q2", b"q3"], first=1))
        await run_ready_tasks()
        ((level, done),) = node.reads
        assert level == Level.LINEARIZABLE
        assert node.queried == 0, "a query was answered before its read was released"
        done(None)
        found = await receive_answers(connection.client, 3)
        assert [found[call].body for call in (2, 3, 4)] == [b"q1", b"q2", b"q3"]


async def test_a_query_that_takes_long_holds_up_none_of_its_frame() -> None:
    async with served_stream() as (node, connection):
        node.late[b"long"] = asyncio.get_running_loop().create_future()
        await connection.client.send(frame([], [b"long", b"short"], first=1, level=1))
        await run_ready_tasks()
        node.reads.pop()[1](None)
        assert list(await receive_answers(connection.client, 1)) == [2]
        node.late[b"long"].set_result(OK)
        assert list(await receive_answers(connection.client, 1)) == [1]


async def test_each_level_is_a_read_of_its_own_and_an_unknown_one_is_refused() -> None:
    async with served_stream() as (node, connection):
        mixed = encode_rows([(0, 1, 1, b"a"), (1, 1, 1, b"b"), (9, 1, 1, b"c"), (3, 1, 1, b"d", 7)])
        await connection.client.send(encode_client_frame(ClientFrame(queries=mixed, first_call=1)))
        found = await receive_answers(connection.client, 1)
        assert found[3].kind is Kind.FAILED
        assert "level 9" in reason(found[3])
        levels = [level for level, _ in node.reads]
        assert levels == [Level.LINEARIZABLE, Level.LOCAL, Level.at_least(7)]
        for _, done in node.reads:
            done(None)
        found = await receive_answers(connection.client, 3)
        assert (found[1].body, found[2].body, found[4].body) == (b"a", b"b", b"d")


async def test_a_refused_read_refuses_all_queries_of_its_frame() -> None:
    async with served_stream() as (node, connection):
        await connection.client.send(frame(queries=[b"a", b"b"]))
        await run_ready_tasks()
        node.reads[0][1](refusal(Kind.FAILED, "no leader is known"))
        found = await receive_answers(connection.client, 2)
        assert [reason(found[call]) for call in (1, 2)] == ["no leader is known"] * 2
        assert node.queried == 0


async def test_a_command_that_is_too_large_or_bad_fails_alone() -> None:
    limits = ServiceLimits(command_bytes=100, frame_bytes=10_000)

    async with served_stream(limits) as (node, connection):
        await connection.client.send(frame([b"a", b"x" * 101, b"b", b"bad", b"c", b"d"]))
        found = await receive_answers(connection.client, 2)
        assert {call: result.kind for call, result in found.items()} == {2: Kind.FAILED, 4: Kind.FAILED}
        assert "101 bytes" in reason(found[2])
        assert "limit of 100" in reason(found[2])
        assert reason(found[4]) == "it is bad"
        ((commands, done),) = node.submitted
        node.submitted.clear()
        assert [command.body for command in commands] == [b"a", b"b", b"c", b"d"]
        done([Result(Kind.OK, command.body) for command in commands])
        found = await receive_answers(connection.client, 4)
        assert {call: result.body for call, result in found.items()} == {1: b"a", 3: b"b", 5: b"c", 6: b"d"}


async def test_a_command_refused_by_the_machine_is_answered_with_the_reason() -> None:
    misfit = refusal(Kind.BAD_COMMAND, "the same words in every log")

    async with served_stream() as (node, connection):
        for first, sent in ((1, [b"a", b"x", b"fits"]), (11, [b"a", b"bad", b"x", b"fits"])):
            await connection.client.send(frame(sent, first=first))
            await run_ready_tasks()
            ((commands, done),) = node.submitted
            node.submitted.clear()
            done([OK] + [misfit] * (len(commands) - 1))
        found = await receive_answers(connection.client, 7)
        assert [found[call] for call in (1, 11)] == [OK, OK]
        assert {found[call].kind for call in (2, 3, 13, 14)} == {Kind.BAD_COMMAND}
        assert [reason(found[call]) for call in (2, 13)] == ["b'x' does not fit"] * 2
        # This node knows nothing against it, another one did when it was applied.
        assert [found[call] for call in (3, 14)] == [misfit, misfit]


@pytest.mark.parametrize(
    "sent, message",
    [
        (frame([b"a", b"b"], cluster=78), "belongs to cluster 000000000000004d"),
        (frame([b"a", b"b"], group=3), "no group 3"),
        (frame([b"a"] * 9), "9 calls in one frame are over the limit of 8"),
    ],
)
async def test_a_frame_for_another_cluster_or_group_fails_call_by_call(sent: bytes, message: str) -> None:
    async with served_stream(ServiceLimits(frame_calls=8)) as (node, connection):
        await connection.client.send(sent)
        found = await receive_answers(connection.client, 2)
        assert all(result.kind is Kind.FAILED and message in reason(result) for result in found.values())
        assert not node.submitted


async def test_a_waiting_node_refuses_calls_and_names_raftlog_init() -> None:
    async with served_stream() as (node, connection):
        node.cluster_id = ClusterId(0)
        await connection.client.send(frame([b"a"]))
        assert "raftlog init" in reason((await receive_answers(connection.client, 1))[1])


@pytest.mark.parametrize(
    "garbage",
    [
        b"\xff\xff\xff",
        frame([b"a"], version=2),
        b"\x22\x01\xc1",
        b"\x0a\x00",
        frame([b"a"], [b"b"], first=2**64 - 1),
        pytest.param(frame([b""] * 70_000), id="too many calls to decode"),
    ],
)
async def test_a_client_that_does_not_speak_the_protocol_is_refused_in_one_sentence(garbage: bytes) -> None:
    connection = MemoryConnection()
    await connection.client.send(garbage)
    with pytest.raises(BadFrame) as refused:
        await Service(Node()).serve_link(connection.node)
    assert "\n" not in str(refused.value)


async def test_an_empty_frame_is_answered_by_an_empty_frame() -> None:
    async with served_stream() as (_node, connection):
        await connection.client.send(frame(group=5))
        sent = await connection.client.receive()
        answered = decode_node_frame(sent)
        assert (answered.group, answered.applied, answered.replies) == (5, 45, b"")


async def test_answers_of_two_groups_come_in_frames_of_their_own() -> None:
    async with served_stream() as (node, connection):
        await connection.client.send(frame([b"a"], first=1))
        await connection.client.send(frame([b"b"], first=2, group=5))
        await run_ready_tasks()
        node.answer_all()
        groups = []
        for _ in range(2):
            sent = await connection.client.receive()
            groups.append(decode_node_frame(sent).group)
        assert groups == [0, 5]


async def test_a_client_that_half_closes_gets_its_answers() -> None:
    node, connection = Node(), MemoryConnection()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(Service(node).serve_link(connection.node))
        await connection.client.send(frame([b"a"]))
        await run_ready_tasks()
        # Only this direction ends, as a half-closed stream does.
        connection.node._in.frames.append(None)
        connection.node._in.changed.set()
        await run_ready_tasks()
        node.answer_all()
        assert list(await receive_answers(connection.client, 1)) == [1]
        assert await connection.client.receive() is None


async def test_queries_of_a_client_that_disconnected_are_not_run() -> None:
    node, connection = Node(), MemoryConnection()
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(Service(node).serve_link(connection.node))
        await connection.client.send(frame([b"a", b"b"], [b"q"]))
        await run_ready_tasks()
        connection.cut()
    (_, done), (_, release) = node.submitted[0], node.reads[0]
    done([OK, OK])
    release(None)
    assert node.queried == 0


async def test_reading_pauses_while_too_many_calls_are_unanswered() -> None:
    limits = ServiceLimits(inflight_calls=10, frame_calls=5)

    async def flood(connection: MemoryConnection) -> None:
        for number in range(40):
            await connection.client.send(frame([b"x"] * 5, first=number * 5))

    async with served_stream(limits, room=2) as (node, connection):
        sender = asyncio.create_task(flood(connection))
        await run_ready_tasks()
        held = sum(len(commands) for commands, _ in node.submitted)
        assert limits.inflight_calls < held <= limits.inflight_calls + limits.frame_calls
        while not sender.done():
            node.answer_all()
            await run_ready_tasks()
            while connection.client._in.frames:
                await connection.client.receive()


async def test_reading_pauses_while_too_many_bytes_are_unanswered() -> None:
    limits = ServiceLimits(inflight_bytes=1_000)

    async with served_stream(limits) as (node, connection):
        for number in range(10):
            await connection.client.send(frame([b"x" * 300], first=number))
        await run_ready_tasks()
        assert len(node.submitted) == 4
        node.answer_all()
        await run_ready_tasks()
        assert len(node.submitted) == 4


async def test_queries_wait_for_a_client_that_does_not_read_its_answers() -> None:
    async with served_stream(room=1) as (node, connection):
        node.answer_size = 100_000
        await connection.client.send(frame(queries=[b"x"] * 100))
        await run_ready_tasks()
        node.reads[0][1](None)
        await run_ready_tasks()
        assert node.queried < 20, "answers were made that nobody takes"
        assert len(await receive_answers(connection.client, 100)) == 100


async def test_answers_are_split_into_frames_and_one_that_is_too_large_is_reported() -> None:
    limits = ServiceLimits(command_bytes=1_000, frame_bytes=5_000)

    async with served_stream(limits) as (node, connection):
        await connection.client.send(frame([b"c"] * 12, [b"q"]))
        await run_ready_tasks()
        ((_, done),) = node.submitted
        node.submitted.clear()
        done([Result(Kind.OK, bytes(1_000))] * 11 + [Result(Kind.OK, bytes(5_001))])
        found: dict[int, Result] = {}
        while len(found) < 12:
            sent = await connection.client.receive()
            assert len(sent) <= limits.frame_bytes
            for first, results in decode_runs(decode_node_frame(sent).replies):
                found.update(enumerate(results, first))
        assert [found[call].kind for call in range(1, 12)] == [Kind.OK] * 11
        assert found[12].kind is Kind.FAULT
        assert "it happened, and what it changed stands, but its answer of 5,001 bytes" in reason(found[12])
        node.answer_size = 5_001
        node.reads[0][1](None)
        assert (await receive_answers(connection.client, 1))[13].kind is Kind.FAILED


async def test_serving_can_be_cancelled_and_late_answers_are_dropped() -> None:
    node, connection = Node(), MemoryConnection()
    serving = asyncio.create_task(Service(node).serve_link(connection.node))
    await connection.client.send(frame([b"a"]))
    await run_ready_tasks()
    serving.cancel()
    with pytest.raises(asyncio.CancelledError):
        await serving
    node.answer_all()
    connection.cut()
    with pytest.raises(LinkBroken):
        await connection.client.receive()
