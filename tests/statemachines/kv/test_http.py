"""The REST routes of the key-value store."""

import asyncio
import itertools
import json
from urllib.parse import quote

import pytest
from aiohttp import web
from yarl import URL

from raftlog import Context, Machine, MachineError, command
from raftlog.server.http.front_end import _load
from statemachines.kv import KeyTooLong, KeyValue
from tests.raftlog.server.access.support import change_list, guarded, http_of
from tests.raftlog.server.http.support import served

pytestmark = [pytest.mark.real, pytest.mark.medium]


def raw(path):
    return URL(path, encoded=True)


async def test_keys_and_values_round_trip(tmp_path):
    async with served(tmp_path, KeyValue) as http:
        keys = [
            "a/b",
            "a//b",
            "a/",
            "/a",
            "../x",
            "a?b#c",
            "a b+c",
            "100%",
            "%2F",
            "ü/😀",
            "a\nb",
            "machines/x/kv/y",
        ]
        for key in keys:
            value = b"<script>\xff" + key.encode()
            put = await http.put(raw(f"/kv/{quote(key, safe='')}"), data=value)
            safe = "" if ".." in key else "/"
            got = await http.get(raw(f"/machines/kv/kv/{quote(key, safe=safe)}"))
            assert (await got.read(), got.headers["ETag"]) == (value, f'"{(await put.json())["version"]}"'), (
                key
            )
        assert (got.content_type, got.headers["X-Content-Type-Options"]) == (
            "application/octet-stream",
            "nosniff",
        )
        assert got.headers["Content-Security-Policy"].startswith("sandbox")
        head = await http.head("/kv/a/b")
        assert (head.headers["Content-Length"], head.headers["ETag"]) == ("12", '"1"')

        for verb, path, status in [
            *(
                ("DELETE", path, 400)
                for path in ("/kv", "/kv/", "/kv?prefix=", "/kv/?prefix=a", "/kv/a?recurse")
            ),
            ("DELETE", "/kv?prefix=x&prefix=a", 400),
            ("DELETE", "/kv//", 404),
            *(
                ("PUT", f"/kv/k?{query}", 400)
                for query in ("ttl=0", "ttl=inf", "ttl=soon", "tll=3", "ttl=1&lease=1")
            ),
            ("PUT", "/kv/%FF", 400),
            ("PUT", "/kv/k?lease=99", 409),
            ("PUT", "/kv/" + "k" * 1025, 409),
            ("POST", "/kv/k", 405),
            ("GET", "/kv?prefix=%FF", 400),
            ("GET", "/kv?limit=0", 400),
        ]:
            response = await http.request(verb, raw(path))
            assert (response.status, (await response.json())["applied"]) == (status, "no"), path

        async def listed(query):
            page = await (await http.get(f"/kv?{query}")).json()
            return [entry["key"] for entry in page["entries"]], page["folders"], page["after"]

        assert await listed("keys_only") == (sorted(keys), [], None)
        assert await listed("prefix=a/&separator=/") == (["a/", "a/b"], ["a//"], None)
        assert await listed("prefix=a/&reverse&limit=1") == (["a/b"], [], "a/b")
        assert await listed("prefix=a/&reverse=true&after=a/b") == (["a//b", "a/"], [], None)
        assert (await http.delete("/kv/a/")).status == 204
        assert await (await http.delete("/kv?prefix=a/")).json() == {"count": 2}

        lease = (await (await http.post("/v1/grant_lease", json={"ttl": "10min"})).json())["result"]
        await http.put(f"/kv/t/lease?lease={lease}")
        first, second = [
            await http.put("/kv/t/ttl?ttl=1h", headers={"Idempotency-Key": "k"}) for _ in range(2)
        ]
        assert first.headers["ETag"] == second.headers["ETag"]
        leased, timed = (await (await http.get("/kv?prefix=t/")).json())["entries"]
        assert leased["lease"] == lease
        assert 600_000 < timed["ttl"] <= 3_600_000


def model(verb, exists, if_match, if_none_match):
    """Return the status that RFC 9110 prescribes. `V` stands for the key's version."""
    if not exists and verb != "PUT":
        return 404
    if if_match and not (exists and (if_match == "*" or '"V"' in if_match.split(", "))):
        return 412
    if if_none_match and exists and (if_none_match == "*" or '"V"' in if_none_match):
        return 304 if verb == "GET" else 412
    return {"GET": 200, "PUT": 201 if if_none_match == "*" else 200, "DELETE": 204}[verb]


@pytest.mark.slow
async def test_preconditions_follow_the_rfc(tmp_path):
    tags = [None, "*", '"V"', 'W/"V"', '"0"', '"a,b", "99999", "V"', '"99998", "99999"']
    async with served(tmp_path, KeyValue) as http:

        async def check(number, verb, exists, *conditions):
            path = f"/kv/{number}"
            version = (await (await http.put(path, data=b"old")).json())["version"] if exists else 1
            named = zip(("If-Match", "If-None-Match"), conditions, strict=True)
            headers = {name: text.replace("V", str(version)) for name, text in named if text}
            status = (
                await http.request(verb, path, headers=headers, data=b"new" if verb == "PUT" else None)
            ).status
            assert status == model(verb, exists, *conditions), (verb, exists, headers)
            after = await http.get(path)
            changed = {"PUT": b"new", "DELETE": None} if status < 300 else {}
            assert (await after.read() if after.ok else None) == changed.get(verb, b"old" if exists else None)

        cases = itertools.product(("GET", "PUT", "DELETE"), (True, False), tags, tags)
        await asyncio.gather(*(check(number, *case) for number, case in enumerate(cases)))
        for text in ("", "abc", '"1" "2"', '"1", *'):
            assert (await http.put("/kv/k", headers={"If-Match": text})).status == 400


async def next_event(response):
    """Return the name, id and data of the next event that has a name."""
    while True:
        lines = (await response.content.readuntil(b"\n\n")).decode().splitlines()[:-1]
        fields = dict(line.split(": ", 1) for line in lines)
        if "event" in fields:
            changes = json.loads(fields["data"]).get("changes", ())
            return fields["event"], fields["id"], [(change["key"], change["value"]) for change in changes]


async def test_a_watch_has_current_values_then_whole_transactions_and_resumes(tmp_path):
    async with served(tmp_path, KeyValue) as http:
        await http.put("/kv/app/a", data="1")
        async with http.get("/kv-watch?prefix=app/") as stream:
            assert await next_event(stream) == ("reset", "", [])
            assert await next_event(stream) == ("changes", "", [("app/a", "1")])
            name, ready, _ = await next_event(stream)
            assert name == "ready"
            puts = [{"type": "put", "key": key, "value": "2"} for key in ("app/b", "other")]
            await http.post("/v1/txn", json={"then": [*puts, {"type": "delete", "key": "app/a"}]})
            assert (await next_event(stream))[2] == [("app/b", "2"), ("app/a", None)]
        async with http.get("/kv-watch?prefix=app/", headers={"Last-Event-ID": ready}) as stream:
            assert (await next_event(stream))[2] == [("app/b", "2"), ("app/a", None)]
        foreign = f"{ready.partition('@')[0]}@{1:016x}-0"
        async with http.get("/kv-watch?prefix=app/", headers={"Last-Event-ID": foreign}) as stream:
            assert [(await next_event(stream))[::2] for _ in range(2)] == [
                ("reset", []),
                ("changes", [("app/b", "2")]),
            ]
        async with http.get("/kv-watch?from=now") as stream:
            await http.put("/kv/new", data="3")
            assert (await next_event(stream))[2] == [("new", "3")]
        await http.post(
            "/v1/put_many", json={"puts": [{"key": f"many/{n}", "value": ""} for n in range(1001)]}
        )
        async with http.get("/kv-watch?prefix=many/") as stream:
            assert [len((await next_event(stream))[2]) for _ in range(4)] == [0, 1000, 1, 0]
            await http.delete("/kv?prefix=many/")
            assert [(await next_event(stream))[0] for _ in range(2)] == ["reset", "ready"]
        assert (await http.get("/kv-watch?from=then")).status == 400


@pytest.mark.slow
async def test_a_role_for_a_prefix_covers_only_its_keys(tmp_path):
    async with guarded(tmp_path) as server, http_of(server, tmp_path, "app") as http:
        assert (await (await http.get("/kv/app/a")).json())["type"] == "unauthenticated"
        change_list(server, tmp_path, app=["write:kv/app/*"])
        for verb, path in [
            ("PUT", "/kv/{}a"),
            ("GET", "/kv/{}a"),
            ("GET", "/kv?prefix={}"),
            ("GET", "/kv-watch?prefix={}"),
            ("GET", "/machines/kv/v1/events?prefix={}"),
            ("DELETE", "/kv?prefix={}"),
        ]:
            for prefix, status in (("app/", 200), ("app", 403)):
                async with http.request(verb, path.format(prefix)) as response:
                    assert response.status == status, (verb, path, prefix)
        async with http.get("/kv-watch?prefix=app/&from=now") as stream:
            change_list(server, tmp_path, app=["read:kv/other/*"])
            async with http_of(server, tmp_path, "admin") as admin:
                await admin.put("/kv/app/secret")
            assert b"secret" not in await stream.read()


class Frozen(MachineError):
    key: str


class Guarded(KeyValue):
    http_front_end = f"{__name__}:own_routes"

    @command(errors=(KeyTooLong, Frozen))
    def put(self, context: Context, key: str, value: bytes) -> int:
        if key == "frozen":
            raise Frozen(key)
        return super().put(context, key, value)


def own_routes(_):
    async def mine(node, request):
        return web.Response(text="mine")

    return [("GET", "/kv/{key}", "read", mine), ("POST", "/v1/count", "read", mine)]


async def test_a_subclass_keeps_its_own_routes_and_overrides(tmp_path):
    async with served(tmp_path, Guarded) as http:
        assert [await (await call).text() for call in (http.get("/kv/a"), http.post("/v1/count"))] == [
            "mine"
        ] * 2
        assert (await http.put("/kv/a")).status == 200
        assert (await (await http.put("/kv/frozen")).json())["type"] == "Frozen"


def test_a_class_has_the_routes_of_both_bases_unless_it_opts_out():
    class Closed(KeyValue):
        http_front_end = ""

    class Other(Machine):
        http_front_end = Guarded.http_front_end

    for bases in ((KeyValue, Other), (Other, KeyValue)):
        both = type("Both", bases, {})
        assert {("POST", "/v1/count"), ("GET", "/kv")} <= _load(both).keys()
    assert not _load(Closed)


async def test_a_key_cannot_be_bound_to_the_session_that_all_http_requests_share(tmp_path):
    async with served(tmp_path, KeyValue) as http:
        response = await http.post(
            "/v1/put_many", json={"puts": [{"key": "a", "value": "", "session": True}]}
        )
        assert (response.status, (await response.json())["type"]) == (409, "NoSession")


async def test_an_empty_after_starts_a_listing_in_both_directions(tmp_path):
    async with served(tmp_path, KeyValue) as http:
        await http.put("/kv/a")
        for reverse in ("true", "false"):
            assert '"a"' in await (await http.get(f"/kv?reverse={reverse}&after=")).text()


async def test_a_watch_ends_when_its_node_has_lost_the_leader(tmp_path, monkeypatch):
    monkeypatch.setattr("raftlog.server.http.events.ISOLATED_SECONDS", 0.0)
    async with served(tmp_path, KeyValue) as http, http.get("/kv-watch") as stream:
        await stream.content.readuntil(b"event: ready")
        monkeypatch.setattr("raftlog.node.Node.is_group_serving", lambda node, group: False)
        await stream.read()
        assert stream.content.at_eof()


async def test_the_past(tmp_path):
    async with served(tmp_path, KeyValue) as http:
        assert "NoHistory" in await (await http.get("/kv-history/a/1")).text()
        assert (await http.post("/v1/keep_history", json={"limits": {}})).status == 200
        for key, value in ("a/1", "old"), ("a/1", "new"), ("a/2", "x"):
            await http.put(f"/kv/{key}", data=value)
        assert await (await http.get("/kv/a/1?at=1")).text() == "old"
        assert await (await http.get("/kv/a/1?at=now")).text() == "new"
        assert "the oldest version is 0" in await (await http.get("/kv/a/1?at=1h+ago")).text()
        assert len((await (await http.get("/kv?at=2")).json())["entries"]) == 1
        assert len((await (await http.get("/kv-diff?since=1")).json())["differences"]) == 2
        for query in "to=1", "prefix=a/", "prefix=a/&to=tomorrow", "prefix=a/&to=1&dry_run":
            assert (await http.post(f"/kv-rollback?{query}")).status == 400
        async with http.get("/kv-changes?prefix=a/&since=0", headers={"Last-Event-ID": "3"}) as stream:
            result = await (await http.post("/kv-rollback?prefix=a/&to=1")).json()
            assert result == {
                "written": 1,
                "deleted": 1,
                "skipped": 0,
                "before": 3,
                "conflicts": 0,
                "after": None,
            }
            data = await anext(line async for line in stream.content if line.startswith(b"data: "))
        assert [change["previous"]["version"] for change in json.loads(data[6:])["changes"]] == [2, 3]
        assert await (await http.delete("/kv-history/a/1")).json() == {"count": 2}
        assert len((await (await http.get("/kv-history/a/1")).json())["changes"]) == 1
        shown = await (await http.get("/console/state?machine=kv&seconds=0")).text()
        assert ("erase_history" in shown, "'new'" in shown) == (True, False)
