"""Generates HTTP requests for every route, as raw bytes, because an HTTP library would refuse many of them."""

import asyncio
import base64
import gzip
import json
import zlib
from base64 import b64encode
from functools import partial
from urllib.parse import quote

import cramjam
import zstandard

from tests.raftlog.server.fuzz.harness import Request, Target
from tests.raftlog.server.fuzz.machines import CLASSES
from tests.raftlog.server.fuzz.values import MOMENTS, Values

_METHODS = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "CONNECT", "TRACE", "get"]
_PAGES = [
    "/may-stop",
    "/", "/livez", "/readyz", "/status", "/metrics", "/v1/openapi.json", "/v1", "/v1/", "/nodes",
    "/console/state", "/console.js", "/db/backup", "*", "//", "/%", "/%ff", "/machines", "/machines/", "/call/",
]  # fmt: skip
_PARAMETERS = [
    "after", "all_shards", "associative", "blob_array", "compress", "fmt", "freshness", "from", "key", "kind", "level",
    "limit", "machine", "nonvoters", "prefix", "pretty", "q", "queue", "redirect", "seconds", "separator", "shard",
    "timeout", "timings", "transaction", "ttl", "ver", "wait",
]  # fmt: skip
_WORDS = [
    "", "true", "now", "sql", "none", "weak", "local", "lease", "linearizable", "all", "Changed", "Ordered", "/", "*",
]  # fmt: skip
_VIEW_PARAMETERS = [
    "key", "prefix", "after", "value", "lease", "sql", "table", "topic", "group", "name", "record", "offset", "time",
    "partition",
]  # fmt: skip
_HEADERS = {
    "Accept": ["text/event-stream", "application/json", "text/html"],
    "Accept-Encoding": ["gzip", "br;q=x"],
    "Authorization": [
        "Basic ",
        "Basic /w==",
        "Bearer ",
        "Basic " + base64.b64encode(b"a:reader-token").decode(),
    ],
    "Connection": ["upgrade", "keep-alive"],
    "Content-Encoding": ["gzip", "br", "zstd", "deflate", "gzip, gzip", "identity"],
    "Content-Length": ["0", "1"],
    "Content-Type": ["text/plain", "text/plain; charset=", "application/octet-stream", "multipart/form-data"],
    "Expect": ["100-continue"],
    "Host": ["localhost", "[", "[::1]:", "127.0.0.1:"],
    "Idempotency-Key": ["a", '"a"'],
    "If-Match": ['"1"', "*", 'W/"1"', ""],
    "If-None-Match": ['"1"', "*", ""],
    "Last-Event-ID": ["1.0.0", ""],
    "Origin": ["null", "http://[", "http://127.0.0.1:"],
    "Range": ["bytes=0-"],
    "Sec-Fetch-Site": ["cross-site", "same-origin"],
    "Transfer-Encoding": ["chunked", "gzip"],
    "Upgrade": ["websocket", "h2c"],
}
_ENCODERS = {
    "gzip": partial(gzip.compress, mtime=0),
    "deflate": zlib.compress,
    "zstd": zstandard.compress,
    "br": lambda body: bytes(cramjam.brotli.compress(body, level=1)),
}
Parts = tuple[str, str, dict[str, str], bytes]
"""The method, path, query parameters and body of a request."""


class HttpRequests:
    """Generates connections with one request, or several pipelined ones."""

    def __init__(self, target: Target, values: Values) -> None:
        self._target = target
        self._values = values

    def __call__(self) -> Request:
        values = self._values
        count = values.mostly(1, 3)
        data = b"".join(self._request(is_last=number == count - 1) for number in range(count))
        data = values.maybe_mutate(data, 0.08)
        split = values.mostly(len(data), values.random.randint(0, len(data)))
        return Request(data, partial(self._send, data[:split], data[split:]))

    async def _send(self, first: bytes, rest: bytes) -> None:
        async with self._target.connect(self._target.server.http_address) as (reader, writer):
            writer.write(first)
            await asyncio.sleep(0.001 if rest else 0)  # lets the node see an incomplete request
            writer.write(rest)
            while response := await reader.read(1 << 16):
                if b"\ndata:" in response:
                    return  # an event stream has no end

    def _request(self, *, is_last: bool) -> bytes:
        values = self._values
        route = values.pick(
            self._call, self._call, self._kv, self._sql, self._events, self._console, self._page
        )
        method, path, query, body = route()
        for _ in range(values.pick(0, 0, 0, 1, 2)):
            query[values.pick("level", "timeout", values.pick(*_PARAMETERS))] = self._parameter()
        pairs = "&".join(f"{name}={self._quote(value)}" for name, value in query.items())
        headers = {"Host": "127.0.0.1", "Authorization": f"Bearer {self._target.token(values)}"}
        headers |= {"Content-Type": "application/json"} if body else {}
        headers |= {"Connection": "close"} if is_last else {}
        if values.chance(0.1):
            headers["Content-Encoding"] = encoding = values.pick(*_ENCODERS)
            body = values.maybe_mutate(_ENCODERS[encoding](body), 0.4)
        if values.chance(0.1):
            headers["Transfer-Encoding"] = "chunked"
            chunks = [*filter(None, (body[:3], body[3:])), b""]
            body = values.maybe_mutate(
                b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks), 0.3
            )
        else:
            headers["Content-Length"] = str(len(body))
        for _ in range(values.pick(0, 0, 1, 2)):
            name = values.pick(*_HEADERS, "Idempotency-Key", "If-Match")
            headers[name] = values.pick(*_HEADERS[name], "") + values.pick(
                "", "", "\udcff", self._parameter()
            )
        line = f"{values.mostly(method, method, *_METHODS)} {path}{'?' * bool(pairs)}{pairs}"
        lines = [
            f"{line} HTTP/{values.mostly('1.1', '1.0')}",
            *(f"{name}: {text}" for name, text in headers.items()),
        ]
        return "\r\n".join([*lines, "", ""]).encode(errors="surrogateescape") + body

    # -- routes

    def _call(self) -> Parts:
        values, name = self._values, self._values.pick(*CLASSES)
        method, arguments = values.call(CLASSES[name], as_json=True)
        path = f"/v1/{values.mostly(method, self._quote(values.text()))}"
        body = values.json(values.mostly(arguments, list(arguments.values())))
        return "POST", self._prefix(name) + path, {}, body

    def _kv(self) -> Parts:
        values = self._values
        prefix = self._prefix(values.pick("kv", "carts"))
        if values.chance(0.3):
            names = values.some(lambda: values.pick("prefix", "after", "limit", "separator"))
            return (
                values.pick("GET", "GET", "DELETE"),
                f"{prefix}/kv",
                {name: self._parameter() for name in names},
                b"",
            )
        method = values.pick("GET", "PUT", "PUT", "DELETE")
        query = {"ttl": self._parameter()} if method == "PUT" and values.chance(0.3) else {}
        return method, f"{prefix}/kv/{self._quote(values.text())}", query, values.binary() * (method == "PUT")

    def _sql(self) -> Parts:
        values, prefix = self._values, self._prefix("sql")

        def statement() -> object:
            sql = values.text("sql")
            return values.pick(
                sql, [sql, values.junk()], [sql, {"a": values.junk()}], [sql, 1 << 70, "x'ff'", [1, 256]]
            )

        query = {
            name: "" for name in ("transaction", "associative", "queue", "blob_array") if values.chance(0.15)
        }
        match values.pick("execute", "query", "request", "load", "get"):
            case "get":
                return "GET", f"{prefix}/db/query", {**query, "q": values.text("sql")}, b""
            case "load":
                script = ";\n".join(values.some(partial(values.text, "sql"))).encode()
                body = values.mostly(
                    script, b"SQLite format 3\0" + values.binary(), gzip.compress(script, mtime=0)
                )
                return "POST", f"{prefix}/db/load", query, values.maybe_mutate(body, 0.2)
            case action:
                return "POST", f"{prefix}/db/{action}", query, values.json(values.some(statement))

    def _events(self) -> Parts:
        values = self._values
        path = self._prefix(values.pick("kv", "carts", *CLASSES)) + values.pick("/v1/events", "/kv-watch")
        if values.chance(0.3):
            return "GET", path, {"from": ".".join(str(values.unsigned()) for _ in range(3))}, b""
        names = values.some(lambda: values.pick("from", "from", "prefix", "prefix", "kind"), 1)
        return "GET", path, {name: self._parameter() for name in names}, b""

    def _console(self) -> Parts:
        values, name, server = self._values, self._values.pick(*CLASSES), self._target.server
        if values.chance(
            0.03
        ):  # the node dials only its members, so no mutation can make it reach anything else
            node = values.pick(f"{server.node_id:x}", values.numeral())
            action = {
                "node": node,
                "address": values.pick(server.advertised, "["),
                "machine": self._name(name),
            }
            return "POST", f"/console/{values.pick('transfer', 'snapshot')}", {}, values.json(action)
        names = values.some(lambda: values.pick(*_VIEW_PARAMETERS), 4)
        page = {"parameters": {name: values.pick(values.text(name), self._parameter()) for name in names}}
        page["at"] = values.mostly("", self._parameter())
        if values.chance(0.5):
            return "POST", "/console/view", {"machine": self._name(name)}, values.json(page)
        page["method"], arguments = values.call(CLASSES[name], as_json=True)
        if values.chance(0.5):
            encoded = {name: b64encode(values.binary()).decode() for name in arguments}
            page["given"] = json.dumps(
                values.mostly({"$arguments": encoded}, arguments, {"$recheck": values.junk()})
            )
        else:
            page["typed"] = {
                name: values.mostly(json.dumps(value), None, "") for name, value in arguments.items()
            }
        return "POST", "/console/call", {"machine": self._name(name)}, values.json(page)

    def _page(self) -> Parts:
        values = self._values
        return "GET", values.pick("", "", self._prefix(values.pick(*CLASSES))) + values.pick(*_PAGES), {}, b""

    # -- pieces

    def _name(self, machine: str) -> str:
        values = self._values
        return values.mostly(machine, values.text(), f"{machine}.0", f"{machine}.{values.numeral()}")

    def _prefix(self, machine: str) -> str:
        return "" if self._values.chance(0.15) else f"/machines/{self._quote(self._name(machine))}"

    def _parameter(self) -> str:
        values = self._values
        match values.random.randrange(7):
            case 0 | 1:
                return values.numeral() + values.pick("", "", "ms", "s", "d")
            case 2:
                return values.pick(".", "-", ":").join(
                    values.numeral() for _ in range(values.pick(2, 3, 3, 4))
                )
            case 3:
                cluster = f"{self._target.server.node.cluster_id:016x}"
                position = ".".join(values.numeral() for _ in range(3))
                return values.pick(
                    f"{position}@{cluster}-{values.integer()}",
                    f"{position},{position}@{cluster}-{values.integer()}x{values.pick(2, values.integer())}",
                    f"at-least:{values.numeral()}",
                    f"bounded:{values.numeral()}",
                )
            case 4:
                return values.pick(*_WORDS, *MOMENTS)
            case _:
                return values.text()

    def _quote(self, text: str) -> str:
        return (
            quote(text)
            if self._values.chance(0.95)
            else self._values.pick(text, "%ff", "%ed%a0%80", "%0", "\udcff")
        )
