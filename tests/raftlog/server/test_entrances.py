"""The same good and bad requests have equivalent outcomes at every entrance.

Each entrance stores a text in a state machine that it can reach, and translates its response into one word.
"""

from functools import partial

import pytest

from raftlog import CallFailed
from raftlog.server.runtime.internal_errors import STRICT_VARIABLE
from tests.raftlog.server.access.support import client_of
from tests.raftlog.server.entrances import ALL, WITH_KEYS, Texts, entrances

pytestmark = [pytest.mark.real, pytest.mark.medium]


async def outcomes(send, names, **request):
    return {name: await send(name, **request) for name in names}


async def test_every_entrance_has_the_same_outcomes(tmp_path):
    async with entrances(tmp_path) as node:
        each = partial(outcomes, node.send)
        assert await each(ALL) == dict.fromkeys(ALL, ("ok", 1))
        assert await each(ALL, text="x" * 1_000_000) == dict.fromkeys(ALL, ("ok", 1))
        assert await each(ALL, caller="reader") == dict.fromkeys(ALL, ("forbidden", 0))
        assert await each(ALL, text="x" * 13_000_000) == dict.fromkeys(ALL, ("too large", 0))
        # A front end is code in the node's process, and sets the limit for its own clients.
        expected = {**dict.fromkeys(ALL, ("too large", 0)), "front_end": ("ok", 1)}
        assert await each(ALL, text="x" * 1_100_000) == expected


async def test_an_idempotency_key_holds_at_every_entrance_and_across_them(tmp_path):
    async with entrances(tmp_path) as node:
        for name in WITH_KEYS:
            assert await node.send(name, key=name) == ("ok", 1), name
            assert await node.send(name, key=name) == ("ok", 0), name
            assert await node.send(name, "different", key=name) == ("key reused", 0), name
            assert await node.send(name, caller="other", key=name) == ("ok", 1), name
        before = await node.stored()
        for _ in range(2):
            await node.http("POST", "/twice", "", "writer", "two commands")
            assert await node.stored() == before + 2
        same_machine = WITH_KEYS[:5]
        for first in same_machine:
            assert await outcomes(node.send, same_machine, key=first) == dict.fromkeys(
                same_machine, ("ok", 0)
            )


async def test_an_internal_error_fails_only_its_request(tmp_path, monkeypatch):
    monkeypatch.delenv(STRICT_VARIABLE)
    async with entrances(tmp_path) as node:
        rejections, errors = node.server.node.rejections, node.server._context.internal_errors

        def broken(group, commands):
            assert all(b"poison" not in each.body for each in commands)
            return rejections(group, commands)

        monkeypatch.setattr(node.server.node, "rejections", broken)
        for name in ALL:
            before = sum(errors.counts.values())
            assert await node.send(name, "poison") == ("internal error", 0), name
            assert sum(errors.counts.values()) > before, name
            assert await node.send(name) == ("ok", 1), name
        async with client_of(node.server, tmp_path, "writer") as client:
            in_one_frame = await client.outcomes(Texts.add, [("a",), ("poison",), ("b",)])
        assert [isinstance(outcome, CallFailed) for outcome in in_one_frame] == [False, True, False]
        _, metrics = await node.http("GET", "/metrics", "", "reader", None)
        assert 'raftlog_internal_errors_total{entrance="front_end"} 2.0' in metrics
        for text in ("exit", "cancel"):
            names, before = ["route", "front_end"], sum(errors.counts.values())
            assert await outcomes(node.send, names, text=text) == dict.fromkeys(names, ("internal error", 0))
            assert sum(errors.counts.values()) == before + 2
        assert "internal errors" in (await node.http("GET", "/status", "", "reader", None))[1]
