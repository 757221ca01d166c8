"""Generated access lists, callers and requests get the decisions of `role_model`, also after reloads."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, suppress
from itertools import count
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import grpc
import pytest

from raftlog.core.entry import AuthenticatedCommand, Command
from raftlog.machine.result import Kind
from raftlog.server.access import AccessRole, Scope
from raftlog.server.access.grpc_guard import GrpcGuard
from raftlog.server.services import EventService, Service
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import (
    ClientFrame,
    Query,
    SubscribeFrame,
    decode_events_frame,
    decode_node_frame,
    decode_runs,
    encode_client_frame,
    encode_rows,
    encode_subscribe_frame,
)
from statemachines.kv import KeyValue
from tests.integration.groups.machines import add_machine
from tests.raftlog.server.access.role_model import (
    KEYS,
    MACHINES,
    ROLES,
    SHARDED,
    SHARDS,
    Need,
    Policy,
    generate_credentials,
    generate_group_name,
    generate_request,
    need_of_subscription,
)
from tests.raftlog.server.access.support import OPEN, READ, methods
from tests.raftlog.server.services.memory_link import MemoryConnection
from tests.support.cluster import cluster_test, follower_of, node_of
from tests.support.placement import add_placed

DENIAL = "this needs the role"


class Decisions:
    """Compares decisions with the model, and counts them by kind."""

    def __init__(self):
        self._counts = Counter()

    def check(self, kind, seed, policy, credentials, needs, *, is_allowed, request=""):
        expected = policy.allows(credentials, *needs)
        assert is_allowed == expected, (
            f"seed {seed}: {kind} {request} of {credentials} was {'allowed' if is_allowed else 'denied'}, "
            f"but needs {needs}; the access list is {policy.grants}"
        )
        self._counts[kind, is_allowed] += 1

    def assert_both_outcomes(self, at_least):
        """Fail if some kind of request was hardly ever allowed, or hardly ever denied."""
        rare = [
            (kind, is_allowed)
            for kind in sorted({kind for kind, _ in self._counts})
            for is_allowed in (True, False)
            if self._counts[kind, is_allowed] < at_least
        ]
        assert self._counts
        assert not rare, self._counts


def callers(seeds, path):
    """Yield a seed, its generator and policy, and a caller with a permit that outlives reloads of the policy."""
    for seed in range(seeds):
        random = Random(seed)
        policy = Policy(random, path)
        permits = [(each := generate_credentials(random), policy.permit(each)) for _ in range(4)]
        for _ in range(3):
            for credentials, permit in permits:
                yield seed, random, policy, credentials, permit
            policy.reload()


def kind_of(request):
    if any(need.key is not None or need.item is not None for need in request.needs):
        return "query of a part" if request.is_query else "command on a part"
    return "query" if request.is_query else "command"


@pytest.mark.medium
def test_calls_and_subscriptions_get_the_models_decisions(tmp_path):
    decisions = Decisions()
    for seed, random, policy, credentials, permit in callers(24, tmp_path / "access.toml"):
        for _ in range(12):
            machine, group_name = generate_group_name(random)
            request, prefix = generate_request(random, machine), random.choice(KEYS)
            role = AccessRole.READ if request.is_query else AccessRole.WRITE
            denial = permit.why_call_denied(role, group_name, MACHINES[machine], request.body, request.table)
            decisions.check(
                kind_of(request),
                seed,
                policy,
                credentials,
                request.needs,
                is_allowed=denial is None,
                request=request.text,
            )
            denial = permit.why_events_denied(group_name, prefix)
            needs = [need_of_subscription(machine, prefix)]
            decisions.check("subscription", seed, policy, credentials, needs, is_allowed=denial is None)
    decisions.assert_both_outcomes(at_least=40)


@pytest.mark.medium
def test_roles_for_the_cluster_and_for_state_machines_get_the_models_decisions(tmp_path):
    decisions = Decisions()
    for seed, random, policy, credentials, permit in callers(16, tmp_path / "access.toml"):
        for name in ROLES:
            role, (machine, group_name) = AccessRole[name.upper()], generate_group_name(random)
            for need, denial in [
                (Need(name), permit.why_denied(role)),
                (Need(name, anywhere=True), permit.why_denied_within(role)),
                (Need(name, machine), permit.why_denied(role, Scope(group_name))),
                (Need(name, machine, anywhere=True), permit.why_denied_within(role, group_name)),
                # A group without a name, and a call that cannot be decoded, get no benefit of the doubt.
                (Need(name), permit.why_call_denied(role, "", None, b"")),
                (Need(name, machine), permit.why_call_denied(role, group_name, MACHINES[machine], b"\xc1")),
            ]:
                decisions.check(name, seed, policy, credentials, [need], is_allowed=denial is None)
    decisions.assert_both_outcomes(at_least=20)


@pytest.mark.medium
def test_only_an_administrator_acts_for_another_caller(tmp_path):
    decisions, forged = Decisions(), AuthenticatedCommand(1, 1, 1, 1, 1, b"", caller=7, by_admin=True)
    owners = set()
    for seed, _, policy, credentials, permit in callers(16, tmp_path / "access.toml"):
        [local], [placed] = (
            permit.authenticate([forged]),
            permit.authenticate([forged], may_be_forwarded=True),
        )
        for kind, is_allowed in (("any session", local.by_admin), ("another sender", placed.caller == 7)):
            decisions.check(kind, seed, policy, credentials, [Need("admin")], is_allowed=is_allowed)
        owners.add((credentials.token or frozenset(credentials.names), local.caller))
    decisions.assert_both_outcomes(at_least=5)
    # Sessions belong to the token or, without a token, to the names.
    assert len(owners) == len({identity for identity, _ in owners}) == len({owner for _, owner in owners})


async def passes_guard(guard, method, credentials):
    """Return whether the interceptor lets a call reach the method's handler."""
    reached = []

    async def behaviour(request, context):
        reached.append(method)
        return b""

    async def abort(code, reason):
        raise grpc.aio.AbortError

    async def find_handler(details):
        return getattr(grpc, f"{arity}_rpc_method_handler")(behaviour)

    arity = "_".join(
        "stream" if each else "unary" for each in (method.client_streaming, method.server_streaming)
    )
    context = Mock(
        auth_context=lambda: {"x509_subject_alternative_name": [name.encode() for name in credentials.names]},
        invocation_metadata=lambda: credentials.token and [("authorization", f"Bearer {credentials.token}")],
        abort=abort,
    )
    details = SimpleNamespace(method=f"/{method.containing_service.full_name}/{method.name}")
    with suppress(grpc.aio.AbortError):
        await getattr(await guard.intercept_service(find_handler, details), arity)(None, context)
    return bool(reached)


@pytest.mark.medium
@pytest.mark.virtual_time
async def test_grpc_methods_get_the_models_decisions(tmp_path):
    decisions = Decisions()
    for seed, _, policy, credentials, _ in callers(8, tmp_path / "access.toml"):
        for method in methods():
            if (name := f"{method.containing_service.name}/{method.name}") not in OPEN:
                need = Need("read", anywhere=True) if name in READ else Need("admin")
                is_allowed = await passes_guard(GrpcGuard(policy.access), method, credentials)
                decisions.check(
                    need.role, seed, policy, credentials, [need], is_allowed=is_allowed, request=name
                )
    decisions.assert_both_outcomes(at_least=20)


@asynccontextmanager
async def link_to(service, permit):
    connection = MemoryConnection(1_000)
    serving = asyncio.create_task(service.serve_link(connection.node, permit))
    try:
        yield connection.client
    finally:
        connection.cut()
        await serving


async def exchange(link, group, requests):
    """Send requests in one frame, and return each request with its result."""
    commands = [each for each in requests if not each.is_query]
    queries = [each for each in requests if each.is_query]
    frame = ClientFrame(
        group=group,
        commands=encode_rows([Command(0, 0, 0, each.table, 1, each.body) for each in commands]),
        queries=encode_rows(
            [Query(Level.LINEARIZABLE.promise, each.table, 1, each.body) for each in queries]
        ),
    )
    await link.send(encode_client_frame(frame))
    results = {}
    while len(results) < len(requests):
        for first, run in decode_runs(decode_node_frame(await link.receive()).replies):
            results.update(enumerate(run, first))
    return [(request, results[number]) for number, request in enumerate([*commands, *queries])]


async def read_events(node, permit, group_name, prefix=""):
    """Return the encoded events that a subscriber gets from the beginning on, or None if the subscriber is denied."""
    async with link_to(EventService(node), permit) as link:
        await link.send(encode_subscribe_frame(SubscribeFrame(machine=group_name, prefix=prefix)))
        events = b""
        while (frame := decode_events_frame(await link.receive())).events:
            events += frame.events
    if frame.refusal:
        assert (DENIAL in frame.refusal, events) == (True, b""), frame.refusal
        return None
    return events


@pytest.mark.medium
@cluster_test()
async def test_a_nodes_streams_enforce_the_models_decisions(world, tmp_path):
    groups = {
        name: await add_machine(world, name, kind) for name, kind in MACHINES.items() if name != SHARDED
    }
    shards = await add_placed(world, SHARDED, MACHINES[SHARDED], shards=SHARDS)
    groups |= {f"{SHARDED}.{number}": group for number, group in enumerate(shards)}
    await asyncio.sleep(2)  # every replica learns its leader
    node, decisions, serials = node_of(follower_of(world)), Decisions(), count()
    written, denied = set(), set()

    for seed in range(12):
        random = Random(seed)
        policy, credentials = Policy(random, tmp_path / "access.toml"), generate_credentials(random)
        permit = policy.permit(credentials)
        # The link stays open through the reloads, and each frame mixes allowed and denied calls.
        async with link_to(Service(node), permit) as link:
            for _ in range(8):
                machine, group_name = generate_group_name(random)
                values = [b"<value %d>" % next(serials) for _ in range(6)]
                requests = [generate_request(random, machine, value) for value in values]
                for request, result in await exchange(link, groups[group_name], requests):
                    is_allowed = not (result.kind is Kind.FAILED and DENIAL.encode() in result.body)
                    decisions.check(
                        kind_of(request),
                        seed,
                        policy,
                        credentials,
                        request.needs,
                        is_allowed=is_allowed,
                        request=request.text,
                    )
                    (written if is_allowed else denied).update(
                        each for each in values if each in request.body
                    )
                if MACHINES[machine] is KeyValue:
                    prefix = random.choice(KEYS)
                    is_allowed = await read_events(node, permit, group_name, prefix) is not None
                    needs = [need_of_subscription(machine, prefix)]
                    decisions.check("subscription", seed, policy, credentials, needs, is_allowed=is_allowed)
                if random.random() < 0.4:
                    policy.reload()
    decisions.assert_both_outcomes(at_least=5)

    # The stores' events show every value that was ever written.
    stores = [name for name in groups if MACHINES[name.partition(".")[0]] is KeyValue]
    events = b"".join([await read_events(node, None, name) for name in stores])
    assert sum(value in events for value in written) >= 10
    assert not [value for value in sorted(denied) if value in events]
