"""An HTTP API for `Sql` that is compatible with the clients of rqlite, another replicated SQLite.

A node that serves `Sql` adds `routes` to its HTTP port. `read_statements` parses rqlite's request format, and
`as_result` writes its response format.

The parameters `timeout` (at most 60 seconds), `freshness`, `redirect`, `queue`, `wait`, `associative`, `blob_array`,
`compress`, `pretty`, `raft_index` and `timings` are supported, and others are ignored. A second database is at
`/machines/NAME/db/...`. Queries, backups and `/nodes` need the role `read`, and the other routes need `write`.

With sqlalchemy-rqlite, SQLAlchemy 2.1 cannot read `DATE`, `TIME`, `TIMESTAMP` and `JSON` columns, but `DateTime`
works. For reflection and Alembic, set `engine.dialect._get_server_version_info = lambda connection: (3, 40)` before
you connect. pyrqlite commits each statement separately, so its rollback undoes nothing. It also resends a statement
when the connection breaks, and only a unique key prevents those duplicates, so prefer raftlog's own drivers.

These details differ from rqlite, in addition to those that `raftlog docs sql-drivers#rqlite` lists:

- Statements of more than 1 MiB get status 413.
- `?foreign_keys=on` or `off` chooses for one request.
- `ATTACH` and most pragmas that set a value are rejected. `BEGIN` and `COMMIT` work only in `/db/load`.
- A queued write responds only after it is committed.
- `/status` and `/readyz` are raftlog's own. The command line replaces `/boot`, `/remove`, `/snapshot`, `/reap` and
  `/leader`.
- If a statement of a transaction fails, the results before its `error` are empty, because nothing was changed.
- A queued write that fails is reported in `results`.
- A write that returns rows reports the types of its values, not those of its columns.
- `timings` reports the time of the whole request.
- `pragma foreign_keys` lasts for its request. `/db/load` checks references at the end.
"""

import asyncio
import base64
import gzip
import re
import sqlite3
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import zip_longest
from typing import Any

import msgspec
from aiohttp import web

from raftlog import FrontEndNode, HttpRefused, Level, parse_duration
from raftlog.extend import NotText, SqlScript, SqlStatement, decode_text
from statemachines.sql import Blob, Rows, Sql, SqlError, Statement, Value
from statemachines.sql.dump import dump_file, read_script, rewrite_virtual_tables
from statemachines.sql.transactions.transaction_steps import parse_foreign_keys

Handler = Callable[[FrontEndNode, web.Request], Awaitable[web.Response]]
Run = Callable[[FrontEndNode, web.Request, list[Statement]], Awaitable[list[Rows | str]]]
"""A function that runs a request's statements. The result of a failed statement is its error message."""

_LEVELS = {
    "none": Level.LOCAL,
    "weak": Level.LEASE,
    "auto": Level.LEASE,
    "linearizable": Level.LINEARIZABLE,
    "strong": Level.LINEARIZABLE,
}
_READ_VERBS = ("select", "values", "explain", "pragma")
_MAX_TIMEOUT = 60.0
_SQLITE_MAGIC = b"SQLite format 3\0"
_HEX = re.compile(r"[xX]'((?:[0-9a-fA-F]{2})*)'")
_TIME_TYPES = frozenset(("date", "datetime", "timestamp"))
_TEXT_TYPES = (
    "text",
    "json",
    "varchar",
    "varying character",
    "nchar",
    "native character",
    "nvarchar",
    "clob",
)
_TYPE_NAMES = {int: "integer", float: "real", str: "text", Blob: "blob"}


class BadRequest(ValueError):
    """An HTTP request is malformed. The message is sent to the client with status 400."""


def routes(_: type[Sql]) -> Iterable[tuple[str, str, str, Handler]]:
    """Return the HTTP method, path, required role and handler of each route."""
    return [
        ("POST", "/db/execute", "write", _with_statements(_write)),
        ("GET", "/db/query", "read", _with_statements(_read)),
        ("POST", "/db/query", "read", _with_statements(_read)),
        ("POST", "/db/request", "write", _with_statements(_read_or_write)),
        ("GET", "/db/backup", "read", _with_errors(_backup)),
        ("POST", "/db/load", "write", _with_errors(_load)),
        ("GET", "/nodes", "read", _nodes),
    ]


def _with_errors(handler: Handler) -> Handler:
    """Wrap a handler to support `redirect`, and to report errors as HTTP statuses.

    With status 200, rqlite clients would ignore a top-level `error`, and assume that the write succeeded.
    """

    async def handle(node: FrontEndNode, request: web.Request) -> web.Response:
        try:
            if "redirect" in request.query and (leader := _leader_url(await node.members())):
                return web.Response(status=301, headers={"Location": f"{leader}{request.path_qs}"})
            return await handler(node, request)
        except (BadRequest, HttpRefused) as error:
            status = error.status if isinstance(error, HttpRefused) else 400
            return web.Response(status=status, text=str(error).encode(errors="backslashreplace").decode())

    return handle


def _with_statements(run: Run) -> Handler:
    """Return a handler that parses a request's statements, runs them, and responds with their results."""

    async def handle(node: FrontEndNode, request: web.Request) -> web.Response:
        began, statements = time.monotonic(), await _statements(request)
        return _response(node, request, began, await run(node, request, statements))

    return _with_errors(handle)


def _leader_url(members: Sequence[Mapping[str, Any]]) -> str | None:
    """Return the leader's HTTP URL, or None if this node leads or knows no leader.

    A stale URL does no harm, because every node accepts every request.
    """
    leaders = [member for member in members if member["role"] == "leader"]
    leader = max(leaders, key=lambda member: member["term"], default=members[0])
    return None if leader is members[0] else leader["http"]


async def _nodes(node: FrontEndNode, request: web.Request) -> web.Response:
    began, members = time.monotonic(), await node.members()
    took = time.monotonic() - began
    nodes = [
        {
            "id": member["node"] or member["address"],  # a starting node may not know the name
            "api_addr": member.get("http") or "",
            "addr": member["address"],
            "version": member.get("version") or "unknown",
            "voter": member.get("voter", True),
            "reachable": member["error"] is None,
            "leader": member["role"] == "leader",
            **({"time": took} if member["error"] is None else {"error": member["error"]}),
        }
        for member in members
        if member.get("voter", True) or "nonvoters" in request.query
    ]
    if request.query.get("ver") == "2":
        return _json(request, {"nodes": nodes})
    return _json(request, {node["id"]: node for node in nodes})


async def _read(node: FrontEndNode, request: web.Request, statements: list[Statement]) -> list[Rows | str]:
    calls = node.options(deadline=_seconds(request, "timeout", 10), level=_level(request))
    return await calls.call(Sql.select_each, statements)


async def _write(node: FrontEndNode, request: web.Request, statements: list[Statement]) -> list[Rows | str]:
    calls = _for_commands(node, request, 10)
    if not statements:
        return []
    settings = [Statement(pragma)] if (pragma := _foreign_keys_pragma(request)) else []
    try:
        if "transaction" in request.query:
            return [*(await calls.call(Sql.execute, settings + statements))[len(settings) :]]
        return (await calls.call(Sql.execute_each, settings + statements))[len(settings) :]
    except SqlError as error:  # the earlier statements were rolled back too
        failed_index = error.statement - len(settings) if error.statement >= 0 else len(statements) - 1
        return [*(Rows([], [], 0, 0) for _ in range(failed_index)), error.reason]


def _foreign_keys_pragma(request: web.Request) -> str:
    """Return the statement for the request's parameter `foreign_keys`, or ""."""
    if (value := request.query.get("foreign_keys")) is None:
        return ""
    try:
        return f"pragma foreign_keys = {parse_foreign_keys(value):d};"
    except ValueError as error:
        raise BadRequest(str(error)) from None


async def _read_or_write(
    node: FrontEndNode, request: web.Request, statements: list[Statement]
) -> list[Rows | str]:
    only_reads = all(SqlStatement.of(statement.sql).main_verb in _READ_VERBS for statement in statements)
    return await (_read if only_reads else _write)(node, request, statements)


async def _backup(node: FrontEndNode, request: web.Request) -> web.Response:
    calls = node.options(deadline=_seconds(request, "timeout", _MAX_TIMEOUT), level=_level(request))
    try:
        content = await calls.call(Sql.file)
    except SqlError as error:
        return web.Response(status=500, text=error.reason)
    kind = "application/octet-stream"
    if request.query.get("fmt", "").lower() == "sql":
        content, kind = (await asyncio.to_thread(_dump, content)).encode(), "application/sql"
    if "compress" in request.query:
        content = gzip.compress(content)
    return web.Response(body=content, content_type=kind)


async def _load(node: FrontEndNode, request: web.Request) -> web.Response:
    """Run a dump, or replace the database with an SQLite file."""
    began, content = time.monotonic(), await request.read()
    try:
        script = await asyncio.to_thread(_script, content)
    except (sqlite3.Error, ValueError) as error:
        raise BadRequest(f"neither an SQLite file nor a dump that can be loaded: {error}") from None
    script = _foreign_keys_pragma(request) + script
    calls = _for_commands(node, request, _MAX_TIMEOUT)
    try:
        answer: Rows | str = await calls.call(Sql.load, script, replace=content.startswith(_SQLITE_MAGIC))
    except SqlError as error:
        answer = error.reason
    return _response(node, request, began, [answer])


def _script(content: bytes) -> str:
    """Convert an SQLite file or a dump to a script that `Sql.load` accepts."""
    if content.startswith(_SQLITE_MAGIC):
        return _dump(content)
    text = read_script(content)
    statements = list(SqlScript.statements(text))
    rewritten = rewrite_virtual_tables(statements)
    return text if rewritten is statements else "\n;\n".join(rewritten)


def _dump(content: bytes) -> str:
    return "".join(f"{line}\n" for line in dump_file(content))


async def _statements(request: web.Request) -> list[Statement]:
    if request.method == "GET":
        if not (text := request.query.get("q")):
            raise BadRequest("query parameter not set: write the statement after ?q=")
        return [Statement(text)]
    body = await request.read()
    if request.content_type == "text/plain":
        return [Statement(_text(body))]
    if not body.strip() and "queue" in request.query:  # only wait for what was queued before
        return []
    return read_statements(body)


def _text(body: bytes) -> str:
    try:
        return decode_text(body)
    except NotText as error:
        raise BadRequest(f"the statement cannot be read: {error}") from None


def _for_commands(node: FrontEndNode, request: web.Request, timeout: float) -> FrontEndNode:
    """Return the node with the request's deadline. A command ignores `level`, and cannot honour a precondition."""
    if "If-Match" in request.headers or "If-None-Match" in request.headers:
        raise BadRequest("a database has no ETag: make the condition part of the statement")
    return node.options(deadline=_seconds(request, "timeout", timeout), level=Level.LINEARIZABLE)


def _level(request: web.Request) -> Level:
    name = request.query.get("level", "linearizable").lower()
    if name == "none" and "freshness" in request.query:
        return Level.bounded(_seconds(request, "freshness", 0))
    if name not in _LEVELS:
        raise BadRequest(f"there is no level {name!r}: write {', '.join(_LEVELS)}")
    return _LEVELS[name]


def _seconds(request: web.Request, name: str, default: float) -> float:
    """Parse a query parameter that holds a duration such as `500ms` or `1m30s`, capped at `_MAX_TIMEOUT`."""
    text = request.query.get(name)
    if text is None:
        return default
    try:
        return min(parse_duration(text, unit=None), _MAX_TIMEOUT)  # rqlite requires a unit too
    except ValueError as error:
        raise BadRequest(f"{name} is not a valid duration: {error}") from None


def _response(
    node: FrontEndNode, request: web.Request, began: float, answers: list[Rows | str]
) -> web.Response:
    options = request.query
    form = {name: name in options for name in ("associative", "blob_array")}
    results = [as_result(answer, **form) for answer in answers]
    body: dict[str, object] = {"results": results}
    if "queue" in options:  # rqlite's response to queued writes, plus any errors
        errors = [result for result in results if "error" in result]
        body = {"results": errors, "sequence_number": node.client.reflected}
    if warnings := [text for answer in answers if isinstance(answer, Rows) for text in answer.warnings]:
        body["warnings"] = warnings
    if "timings" in options:
        body["time"] = time.monotonic() - began
    if "raft_index" in options:
        body["raft_index"] = node.client.reflected
    return _json(request, body)


def _json(request: web.Request, value: object) -> web.Response:
    text = msgspec.json.encode(value)
    if "pretty" in request.query:
        text = msgspec.json.format(text, indent=4)
    return web.Response(body=text, content_type="application/json", charset="utf-8")


# -- request format


def read_statements(body: bytes) -> list[Statement]:
    """Parse a JSON array of statements. Each item is SQL text, or an array of SQL text and parameters.

    Raises:
        BadRequest: the body does not have this form.
    """
    try:
        items: Any = msgspec.json.decode(body)
    except (ValueError, RecursionError) as error:
        raise BadRequest(f"invalid JSON body: {error}") from None
    if not isinstance(items, list):
        raise BadRequest('invalid request: send an array of statements, as in ["select 1"]')
    if not items:
        raise BadRequest("no statements")
    return [statement for statement in map(_statement, items) if statement.sql]


def _statement(item: Any) -> Statement:
    match item:
        case str(sql) | [str(sql)]:
            return Statement(sql)
        case [str(sql), *parameters] if all(isinstance(parameter, dict) for parameter in parameters):
            named = {name: _value(value) for mapping in parameters for name, value in mapping.items()}
            return Statement(sql, named)
        case [str(sql), *parameters]:
            return Statement(sql, list(map(_value, parameters)))
        case _:
            raise BadRequest(
                'invalid request: a statement is text, or an array of text and parameters, as in ["select ?", 1]'
            )


def _value(value: object) -> Value:
    """Convert a JSON parameter to an SQL value. A blob is written as an array of numbers, or as `x'00ff'`."""
    match value:
        case bool():
            return int(value)
        case int():
            return value if -(1 << 63) <= value < 1 << 63 else float(value)
        case str():
            hex_literal = _HEX.fullmatch(value)
            return Blob(bytes.fromhex(hex_literal[1])) if hex_literal else value
        case None | float():
            return value
        case list():
            try:
                return Blob(bytes(value))
            except TypeError, ValueError:
                raise BadRequest("unsupported type: an array stands for bytes, as in [0, 255]") from None
        case _:
            raise BadRequest("unsupported type: named parameters cannot be mixed with positional ones")


# -- response format


def as_result(answer: Rows | str, *, associative: bool = False, blob_array: bool = False) -> dict[str, Any]:
    """Convert the result of one statement to rqlite's JSON: its rows, its change counts, or its error."""
    if isinstance(answer, str):
        return {"error": answer}
    if not answer.columns:
        changed = {"last_insert_id": answer.last_id, "rows_affected": answer.changes}
        result: dict[str, Any] = {name: value for name, value in changed.items() if value}
        return {**result, "rows": None} if associative else result
    types = list(_types(answer))
    formatters = [partial(_as_json, kind, _array if blob_array else _base64) for kind in types]
    values = [
        [formatter(value) for formatter, value in zip(formatters, row, strict=True)] for row in answer.rows
    ]
    if associative:
        named: list[Mapping[str, Any]] = [dict(zip(answer.columns, row, strict=True)) for row in values]
        return {"types": dict(zip(answer.columns, types, strict=True)), "rows": named}
    table = {"columns": answer.columns, "types": types}
    return {**table, "values": values} if values else table


def _types(answer: Rows) -> Iterator[str]:
    """Yield each column's declared type, or else the type of its first non-null value."""
    for at, (_, declared) in enumerate(
        zip_longest(answer.columns, answer.types[: len(answer.columns)], fillvalue="")
    ):
        first = next((row[at] for row in answer.rows if row[at] is not None), None)
        # "num" is SQLite's word for an expression that gives some number
        yield declared.lower() if declared not in ("", "NUM") else _TYPE_NAMES.get(type(first), "")


def _as_json(kind: str, show_bytes: Callable[[bytes], Any], value: Value) -> Any:
    match value:
        case Blob(data):
            return data.decode(errors="replace") if kind.startswith(_TEXT_TYPES) else show_bytes(data)
        case int() if kind == "boolean":
            return value > 0
        case int() | str() if kind in _TIME_TYPES:
            return _time(value)
        case _:
            return value


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _array(data: bytes) -> list[int]:
    return list(data)


def _time(value: int | str) -> int | str:
    """Format a timestamp as RFC 3339. Return any other value unchanged."""
    try:
        if isinstance(value, int):
            moment = datetime.fromtimestamp(value / 1000 if abs(value) > 10**12 else value, UTC)
        else:
            moment = datetime.fromisoformat(value)
    except ValueError, OverflowError, OSError:
        return value
    zone = moment.strftime("%z")
    fraction = f".{moment.microsecond:06}".rstrip("0").rstrip(".")
    return f"{moment:%Y-%m-%dT%H:%M:%S}{fraction}" + (f"{zone[:3]}:{zone[3:5]}" if zone.strip("+0") else "Z")
