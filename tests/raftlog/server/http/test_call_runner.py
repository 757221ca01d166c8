"""The routes `/v1`: results, typed errors, idempotency keys and events."""

import io
import json

import pytest

from raftlog import command, query
from tests.raftlog.server.http.support import served
from tests.support.varied import Store

pytestmark = [pytest.mark.real, pytest.mark.medium]
ORDER = {"lines": [{"item": "tea"}], "payment": {"type": "card", "number": "7"}, "receipt": "true"}
STORED = {**ORDER, "lines": [{"item": "tea", "count": 1, "size": "small", "tags": []}], "notes": None}


class Faulty(Store):
    @command
    def fail(self) -> None:
        raise ZeroDivisionError

    @query
    def places(self) -> dict[tuple[int, int], str]:
        return {(1, 2): "here"}


async def test_calls_have_names_and_errors_have_one_shape(tmp_path):
    async with served(tmp_path, Faulty) as http:
        assert await (await http.post("/v1/place", json={"order": ORDER})).json() == {"result": 1}
        response = await http.post("/machines/faulty/v1/order", json={"number": 1})
        assert await response.json() == {"result": STORED}
        assert int(response.headers["Raftlog-Index"]) > 1

        response = await http.post("/v1/place", json={"order": {**ORDER, "lines": [{"item": "unicorn"}]}})
        error = await response.json()
        assert error.pop("message").endswith("The item is not in stock.")
        fields = {"item": "unicorn", "near": {"x": 1, "y": 2.5}}
        assert (response.status, error) == (409, {"type": "SoldOut", "fields": fields, "applied": "no"})

        for verb, path, options, status, kind, applied in [
            ("POST", "/v1/add", {"json": {"amout": 1}}, 400, "invalid_request", "no"),
            ("POST", "/v1/add?timeot=3", {"json": {"amount": 1}}, 400, "invalid_request", "no"),
            ("POST", "/v1/add", {"headers": {"Origin": "http://other.example"}}, 403, "forbidden", "no"),
            ("POST", "/v1/order?level=at-least:99999", {"json": {"number": 1}}, 400, "invalid_request", "no"),
            ("POST", "/v1/no/such", {}, 404, "not_found", "no"),
            ("POST", "/machines/other/v1/add", {}, 404, "not_found", "no"),
            ("PUT", "/v1/add", {}, 405, "method_not_allowed", "no"),
            (
                "POST",
                "/v1/weigh",
                {"data": io.BytesIO(b'{"weights": {"%b": 1}}' % (b"a" * 2**20))},
                413,
                "too_large",
                "no",
            ),
            ("POST", "/v1/add", {"data": io.BytesIO(bytes(3 << 20))}, 413, "too_large", "no"),
            ("POST", "/v1/fail", {}, 500, "fault", "no"),
        ]:
            response = await http.request(verb, path, **options)
            error = await response.json()
            assert error.keys() == {"type", "message", "fields", "applied"}
            assert (response.status, error["type"], error["applied"]) == (status, kind, applied), path
        assert await (await http.post("/v1/add", json={"amount": 0})).json() == {"result": 0}
        assert await (await http.post("/v1/places")).json() == {"result": [{"key": [1, 2], "value": "here"}]}

        async with http.get("/v1/events?prefix=order/") as events:
            await events.content.readuntil(b"data: ")
            assert json.loads(await events.content.readline()) == {"number": 1, "order": STORED}


async def test_an_idempotency_key_applies_a_command_once_for_each_caller(tmp_path):
    async with served(tmp_path, Store) as http:

        async def post(path, key, body, **headers):
            response = await http.post(path, json=body, headers={"Idempotency-Key": key, **headers})
            return response.status, await response.json()

        assert await post("/v1/add", "k", {"amount": 3}) == (200, {"result": 3})
        assert await post("/v1/add", '"k"', {"amount": "3"}) == (200, {"result": 3})
        assert await post("/v1/add", "k", {"amount": 3}, Authorization="Bearer other") == (200, {"result": 6})
        status, error = await post("/v1/add", "k", {"amount": 4})
        assert (status, error["type"]) == (422, "idempotency_key_reused")
        for key in ("", '""', "k" * 256):
            assert (await post("/v1/add", key, {"amount": 1}))[0] == 400
        assert await post("/v1/add", "k" * 255, {"amount": 0}) == (200, {"result": 6})
        for weights in ({"a": 1, "b": 2}, {"b": 2, "a": 1}):
            assert await post("/v1/weigh", "w", {"weights": weights}) == (200, {"result": ["a", "b"]})
