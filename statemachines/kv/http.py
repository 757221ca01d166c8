"""The REST routes of `KeyValue`: `/kv/KEY` with raw values and ETags, `/kv` for prefixes, watches, and the past.

Each request is one call, so an `Idempotency-Key` covers it. A request uses `txn` only if no simpler command does the
job, because the simple commands also work with subclasses that override them, and during an upgrade.
"""

import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing, suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

import msgspec
from aiohttp import web

from raftlog import (
    Client,
    Compacted,
    FrontEndNode,
    FrontEndRoute,
    HttpRefused,
    Level,
    Now,
    Position,
    parse_duration,
)
from statemachines.kv import (
    MAX_OPERATIONS,
    MAX_TTL,
    Changed,
    ChangePage,
    Delete,
    Diff,
    Get,
    Got,
    IfVersion,
    KeyHistory,
    KeyValue,
    Listing,
    Mismatch,
    NoHistory,
    NotKept,
    Put,
    RolledBack,
)
from statemachines.kv.follower import Follower, as_changes
from statemachines.kv.moments import parse_moment
from statemachines.kv.values import PAGE_BYTES
from statemachines.kv.watch import PageRoom, change_pages, unlimited_room

_ENTITY_TAG = re.compile(r'[ \t,]*(?:(W/)?"([^"]*)"|([0-9]+))[ \t]*(?:,[ \t,]*|\Z)')
"""One item of a list of entity tags. A bare number counts too, as a shell strips unescaped quotes."""
_VERSION = re.compile(r"[1-9][0-9]{0,18}")
_AFTER_EMPTY_KEY = "empty-key-5f0c9e7d2b41a863"
"""The `after` of a page that ends with the empty key. An empty `after` asks for the first page."""
_CHANGE_ID = re.compile(r"([0-9]{1,18})(?::([!-~]*))?")
_RAW_HEADERS = {"Content-Security-Policy": "sandbox; default-src 'none'; frame-ancestors 'none'"}
"""Together with the content type and the port's `nosniff`, this keeps a value from running in the console's origin."""


class Stored(msgspec.Struct, frozen=True):
    """The result of writing a key."""

    key: str
    version: int


class Removed(msgspec.Struct, frozen=True):
    """The result of deleting a prefix, or of erasing a key's earlier values."""

    count: int


class Changes(msgspec.Struct, frozen=True):
    """Changes in log order. The changes of one transaction are never split. A null value means a deleted key."""

    changes: tuple[Changed, ...]


class Marker(msgspec.Struct, frozen=True):
    """`reset` precedes the current values, and means that you must drop your copy. `ready` follows them."""


class Precondition(NamedTuple):
    """The versions of a key that `If-Match` and `If-None-Match` allow (RFC 9110, 13.1). An absent key has version 0."""

    only: frozenset[int] | None = None
    """The allowed versions, or None if all are allowed that are not excluded."""
    excluded: frozenset[int] = frozenset()

    @classmethod
    def if_match(cls, request: web.Request) -> Precondition:
        """Parse `If-Match`, for which weak tags match nothing."""
        match _versions(request, "If-Match", weak=False):
            case None:
                return cls()
            case frozenset() as versions:
                return cls(only=versions)
            case _:
                return cls(excluded=frozenset([0]))

    @classmethod
    def if_none_match(cls, request: web.Request) -> Precondition:
        """Parse `If-None-Match`."""
        versions = _versions(request, "If-None-Match", weak=True) or frozenset()
        return cls(excluded=versions) if isinstance(versions, frozenset) else cls(only=frozenset([0]))

    @classmethod
    def of(cls, request: web.Request) -> Precondition:
        """Parse both headers, of which a write must satisfy both."""
        first, second = cls.if_match(request), cls.if_none_match(request)
        excluded = first.excluded | second.excluded
        lists = [only for only in (first.only, second.only) if only is not None]
        return cls(frozenset.intersection(*lists) - excluded) if lists else cls(None, excluded)

    def allows(self, version: int) -> bool:
        """Return whether a key at this version satisfies the precondition."""
        return version not in self.excluded and (self.only is None or version in self.only)

    @property
    def single(self) -> int | None:
        """The allowed version, if there is exactly one."""
        return min(self.only) if self.only is not None and len(self.only) == 1 else None


async def get_key(node: FrontEndNode, request: web.Request) -> web.Response:
    """Read a key. The body is the value, and the ETag is its version."""
    key, must_match, must_differ = (
        _key(request),
        Precondition.if_match(request),
        Precondition.if_none_match(request),
    )
    if "at" in request.query:
        stored = await node.call(KeyValue.get_as_of, key, _moment(request, "at"))
    else:
        stored = await node.call(KeyValue.get, key)
    if stored is None:
        raise _not_found(key)
    if not must_match.allows(stored.version):
        raise _precondition_failed(request, key, stored.version)
    if not must_differ.allows(stored.version):
        return web.Response(status=304, headers=_etag(stored.version))
    headers = {**_etag(stored.version), **_RAW_HEADERS}
    return web.Response(body=stored.value, content_type="application/octet-stream", headers=headers)


async def put_key(node: FrontEndNode, request: web.Request) -> web.Response:
    """Write the body as a key's value. Without `ttl` or `lease`, the key is permanent.

    A write with `If-Match` or `If-None-Match` instead keeps the TTL, lease or session that the key has.

    The body is stored byte for byte, and must have no Content-Encoding. With openapi-fetch, add
    `bodySerializer: (body) => body`, or that library stores your text in JSON quotes.
    """
    key, precondition = _key(request), Precondition.of(request)
    ttl, lease = _ttl(request), _integer(request, "lease", 2**63 - 1)
    if ttl is not None and lease is not None:
        raise HttpRefused(400, "a key ends with its TTL or with a lease: give only one of ttl and lease")
    if "Content-Range" in request.headers:  # RFC 9110, 14.5: else a part would replace the whole value
        raise HttpRefused(
            400, "a value cannot be written in parts: send the whole value, without Content-Range"
        )
    if any(name.lower() not in ("", "identity") for name in request.headers.getall("Content-Encoding", ())):
        raise HttpRefused(400, "a value is stored byte for byte: send the value without Content-Encoding")
    value, expected = await request.read(), precondition.single
    try:
        if lease is not None or (expected is None and precondition != Precondition()):
            version = await _run_if(node, precondition, Put(key, value, ttl, lease))
        elif ttl is not None:
            version = await node.call(KeyValue.put_with_ttl, key, value, ttl, expected)
        elif expected is not None:
            version = await node.call(KeyValue.set_if_version, key, expected, value)
        else:
            version = await node.call(KeyValue.put, key, value)
    except Mismatch as mismatch:
        raise _precondition_failed(request, key, mismatch.version) from None
    response = await node.json(Stored(key, version))
    response.set_status(201 if expected == 0 else 200)
    response.headers.update(_etag(version))
    return response


async def delete_key(node: FrontEndNode, request: web.Request) -> web.Response:
    """Delete one key. A trailing slash is part of the key, and never deletes a folder."""
    key, precondition = _key(request), Precondition.of(request)
    try:
        if precondition in (Precondition(), Precondition(excluded=frozenset([0]))):
            if not await node.call(KeyValue.delete, key):
                raise _not_found(key)
        elif expected := precondition.single:
            await node.call(KeyValue.set_if_version, key, expected, None)
        else:
            only = None if precondition.only is None else precondition.only - {0}
            await _run_if(node, Precondition(only, precondition.excluded | {0}), Delete(key))
    except Mismatch as mismatch:
        # A request that would fail without its preconditions ignores them (RFC 9110, 13.2.1).
        raise (
            _precondition_failed(request, key, mismatch.version) if mismatch.version else _not_found(key)
        ) from None
    return web.Response(status=204)


async def list_keys(node: FrontEndNode, request: web.Request) -> web.Response:
    """List one page of the keys with a prefix. Pass the response's `after` to get the next page, until it is null."""
    prefix = request.query.get("prefix", "")
    options: dict[str, Any] = {
        "separator": request.query.get("separator", ""),
        "after": _after(request),
        "limit": _limit(request),
        "reverse": _flag(request, "reverse"),
        "keys_only": _flag(request, "keys_only"),
    }
    if "at" in request.query:
        listing = await node.call(KeyValue.list_as_of, prefix, _moment(request, "at"), **options)
    else:
        listing = await node.call(KeyValue.list_keys, prefix, **options)
    return await node.json(_with_after(listing))


async def delete_prefix(node: FrontEndNode, request: web.Request) -> web.Response:
    """Delete all keys that start with a prefix, which must not be empty."""
    if not (prefix := request.query.get("prefix")):
        raise HttpRefused(
            400, "give a non-empty ?prefix=; to delete every key, call /v1/delete_prefix with an empty one"
        )
    if "If-Match" in request.headers or "If-None-Match" in request.headers:
        raise HttpRefused(400, "a prefix has no ETag: for a conditional deletion, call /v1/txn")
    return await node.json(Removed(await node.call(KeyValue.delete_prefix, prefix)))


async def watch(node: FrontEndNode, request: web.Request) -> web.StreamResponse:
    """Stream the current values of the keys with a prefix, and then their changes, as server-sent events.

    A stream that resumes from `Last-Event-ID` or `from` has only the changes. If those are no longer kept, if the
    log has no such position, or after a command has deleted over 1,000 keys, the stream starts again with `reset`.
    """
    prefix, start = request.query.get("prefix", ""), await node.stream_start()
    return await node.stream(prefix, _watch_events(node.client, prefix, start, _room_in(node)))


def _room_in(node: FrontEndNode) -> PageRoom:
    return partial(node._room_for_page, PAGE_BYTES)


async def _watch_events(
    client: Client, prefix: str, start: Position | Now | None, room: PageRoom = unlimited_room
) -> AsyncGenerator[tuple[str, object, str]]:
    """Yield each event's name, data and id. Until `ready` the id is empty, so a reconnecting client starts over.

    `Watch.batches` would hold the whole prefix in the node's memory, and yields nothing while no key changes.
    """
    while True:
        with suppress(Compacted):
            async with Follower(client, prefix, start) as follower:
                is_ready = has_begun = start is not None
                while follower.has_pages:
                    async with room() as charge:
                        charge(page := await follower.next_page())
                        if not has_begun:
                            has_begun = True
                            yield "reset", Marker(), ""
                        if page:
                            yield "changes", Changes(as_changes(page)), ""
                        del page
                while True:
                    if follower.changes.unavailable_shards:
                        return  # the other shards' keepalives would hide the outage
                    if not is_ready and (is_ready := follower.is_caught_up):
                        yield "ready", Marker(), str(follower.changes.position)
                    try:
                        step = await follower.next_step()
                    except StopAsyncIteration:  # the node is stopping
                        return
                    changes = tuple(event for event in step.events if isinstance(event, Changed))
                    if len(changes) < len(step.events):
                        break  # a bulk deletion, whose single changes would arrive over many later commands
                    yield (
                        "changes" if changes else "",
                        Changes(changes),
                        str(step.position) if is_ready else "",
                    )
                    del step, changes  # a stream that waits holds no events
        start = None


async def get_history(node: FrontEndNode, request: web.Request) -> web.Response:
    """List one page of a key's kept changes, newest first. Pass the response's `before` to get the next page."""
    before = _integer(request, "before", 2**63 - 1)
    return await node.json(
        await node.call(KeyValue.key_history, _key(request), before=before, limit=_limit(request))
    )


async def erase_history(node: FrontEndNode, request: web.Request) -> web.Response:
    """Erase a key's earlier values. Its current value stays."""
    return await node.json(Removed(await node.call(KeyValue.erase_history, _key(request))))


async def diff(node: FrontEndNode, request: web.Request) -> web.Response:
    """List one page of the keys that differ. For the next page, pass the response's `since`, `until` and `after`."""
    prefix, since = request.query.get("prefix", ""), _moment(request, "since")
    until = _moment(request, "until") if "until" in request.query else None
    page = await node.call(
        KeyValue.diff_keys, prefix, since, until, after=_after(request), limit=_limit(request)
    )
    return await node.json(_with_after(page))


async def roll_back(node: FrontEndNode, request: web.Request) -> web.Response:
    """Give the keys with a prefix their values of a version or a time, all or nothing. `/kv-diff` is its dry run."""
    if not (prefix := request.query.get("prefix")):
        raise HttpRefused(
            400, "give a non-empty ?prefix=; for every key, call /v1/roll_back_keys with an empty one"
        )
    return await node.json(await node.call(KeyValue.roll_back_keys, prefix, _moment(request, "to")))


async def watch_since(node: FrontEndNode, request: web.Request) -> web.StreamResponse:
    """Stream the changes after a version or a time, with their previous values, as server-sent events.

    The stream ends if it falls behind the store's history. Resuming then fails with `NotKept`.
    """
    prefix, last = request.query.get("prefix", ""), request.headers.get("Last-Event-ID")
    if not last:
        start, after = _moment(request, "since"), None
    elif found := _CHANGE_ID.fullmatch(last):
        start, after = int(found[1]), None if found[2] is None else unquote(found[2])
    else:
        raise HttpRefused(400, f"Last-Event-ID is {last!r}, which is no id of this stream")
    # This call checks the caller's roles and the start, while the response can still be an error.
    await node.options(level=Level.LINEARIZABLE).call(
        KeyValue.changes_since, prefix, start, after=after, limit=1
    )

    async def events() -> AsyncGenerator[tuple[str, object, str]]:
        with suppress(NoHistory, NotKept, Compacted):
            async with aclosing(change_pages(node.client, prefix, start, after, _room_in(node))) as pages:
                async for page in pages:
                    id = str(page.version) if page.after is None else f"{page.version}:{quote(page.after)}"
                    yield "changes" if page.changes else "", page, id
                    del page  # its room is returned

    return await node.stream(prefix, events())


async def _run_if(node: FrontEndNode, precondition: Precondition, operation: Put | Delete) -> int:
    """Run an operation if its key satisfies a precondition, and return the store's version.

    Raises:
        Mismatch: the key's version is not allowed.
    """
    key, read = operation.key, Get(operation.key)
    # A transaction requires all its conditions, so "one of these versions" is the failure of "none of them".
    is_inverted = precondition.only is not None
    versions = precondition.excluded if precondition.only is None else precondition.only
    conditions = [IfVersion(key, "!=", version) for version in sorted(versions)]
    then, otherwise = (read, operation) if is_inverted else (operation, read)
    result = await node.call(
        KeyValue.txn, conditions, [then], [otherwise] if precondition != Precondition() else []
    )
    if isinstance(got := result.results[0], Got):
        raise Mismatch(got.version)
    return result.version


def _key(request: web.Request) -> str:
    """Return the key in the request's path. The router would turn bytes that are not UTF-8 into another key."""
    _, first, rest = request.rel_url.raw_path.split("/", 2)
    try:
        key = unquote(rest.split("/", 2)[2] if unquote(first) == "machines" else rest, errors="strict")
        key.encode()
    except UnicodeError:
        raise HttpRefused(400, "the key is not UTF-8: encode it as UTF-8, then with %") from None
    if not key:
        raise HttpRefused(400, "the key is empty: write /kv/KEY, or /kv?prefix=PREFIX for many keys")
    return key


def _versions(request: web.Request, header: str, *, weak: bool) -> frozenset[int] | str | None:
    """Return the versions that a header lists, `*`, or None without the header. Foreign tags match no version."""
    if header not in request.headers:
        return None
    if (text := ",".join(request.headers.getall(header)).strip()) == "*":
        return text
    tags, end = [], 0
    while tag := _ENTITY_TAG.match(text, end):
        tags.append(tag)
        end = tag.end()
    # An empty header probably comes from an unset variable, and must not make the write unconditional.
    if not tags or end < len(text) or len(tags) > MAX_OPERATIONS // 2:
        raise HttpRefused(400, f'{header} must be * or up to {MAX_OPERATIONS // 2} ETags, such as "17", "18"')
    names = (tag[2] or tag[3] or "" for tag in tags if weak or not tag[1])
    return frozenset(int(name) for name in names if _VERSION.fullmatch(name))


def _ttl(request: web.Request) -> timedelta | None:
    if (text := request.query.get("ttl")) is None:
        return None
    try:
        ttl = parse_duration(text) * 1000
    except ValueError as error:
        raise HttpRefused(400, f"ttl: {error}", fields={"path": "ttl"}) from None
    if not 1 <= ttl <= MAX_TTL:
        raise HttpRefused(400, f"ttl is {text!r}: give 1ms to 10y", fields={"path": "ttl"})
    return timedelta(milliseconds=round(ttl))


def _moment(request: web.Request, name: str) -> int | datetime:
    if not (text := request.query.get(name)):
        raise HttpRefused(
            400, f"give {name} as a version, or a time such as 10min ago", fields={"path": name}
        )
    try:
        return parse_moment(text)
    except ValueError as error:
        raise HttpRefused(400, f"{name}: {error}. In a URL, write + as %2B", fields={"path": name}) from None


def _after(request: web.Request) -> str | None:
    after = request.query.get("after") or None
    return "" if after == _AFTER_EMPTY_KEY else after


def _with_after[P: (Listing, Diff)](page: P) -> P:
    return msgspec.structs.replace(page, after=_AFTER_EMPTY_KEY) if page.after == "" else page


def _limit(request: web.Request) -> int:
    return _integer(request, "limit", 10_000) or 1000


def _integer(request: web.Request, name: str, limit: int) -> int | None:
    if (text := request.query.get(name)) is None:
        return None
    if not _VERSION.fullmatch(text) or int(text) > limit:
        raise HttpRefused(
            400, f"{name} is {text!r}: give an integer from 1 to {limit}", fields={"path": name}
        )
    return int(text)


def _flag(request: web.Request, name: str) -> bool:
    if (text := request.query.get(name, "false").lower()) not in ("", "true", "1", "false", "0"):
        raise HttpRefused(400, f"{name} is {text!r}: give true or false", fields={"path": name})
    return text not in ("false", "0")


def _etag(version: int) -> dict[str, str]:
    return {"ETag": f'"{version}"'}


def _not_found(key: str) -> HttpRefused:
    return HttpRefused(404, f"there is no key {key!r}", fields={"key": key})


def _precondition_failed(request: web.Request, key: str, version: int) -> HttpRefused:
    state = f"is at version {version}" if version else "does not exist"
    reason = f"the key {key!r} {state}, which the request's If-Match or If-None-Match does not allow"
    if "W/" in request.headers.get("If-Match", ""):
        reason += ". A weak ETag never matches: a proxy that compresses responses adds the W/, so remove it"
    return HttpRefused(
        412,
        reason,
        fields={"key": key, "version": version if version < 2**53 else str(version)},
        headers=_etag(version) if version else {},
    )


def _parameter(name: str, description: str, place: str = "query", **schema: object) -> dict[str, Any]:
    return {"name": name, "in": place, "description": description, "schema": {"type": "string", **schema}}


def _json(description: str, kind: type, **more: Mapping[str, Any]) -> dict[str, Any]:
    return {"description": description, "content": {"application/json": {"schema": kind}}, **more}


def _events(**kinds: type) -> dict[int, Any]:
    content = {"text/event-stream": {"schema": {"type": "string"}, "x-events": kinds}}
    return {200: {"description": "Server-sent events.", "content": content}}


_LAST_EVENT = _parameter("Last-Event-ID", "The last id received, to resume at any node.", "header")
_KEY_PATH = r"/kv/{key:[\s\S]*}"
_TAGS = r'^(\*|(W/)?"[0-9]+"(, ?(W/)?"[0-9]+")*)$'
_KEY_ENCODING = (
    "The key, percent-encoded as UTF-8. Slashes may stay, except around the segments `.` and `..`, "
    "which HTTP clients remove."
)
_KEY_PARAMETERS = (
    {
        **_parameter("key", _KEY_ENCODING, "path", minLength=1),
        "required": True,
    },
    _parameter(
        "If-Match", "Only if the key has one of these ETags, or exists if this is *.", "header", pattern=_TAGS
    ),
    _parameter(
        "If-None-Match",
        "Only if the key has none of these ETags, or is absent if this is *.",
        "header",
        pattern=_TAGS,
    ),
)
_PREFIX = _parameter("prefix", "Only the keys that start with this text.")
_AFTER = _parameter("after", "The `after` of the previous page.")
_LIMIT = _parameter(
    "limit", "The max size of the page; by default 1000.", type="integer", minimum=1, maximum=10_000
)
_MOMENT = "A version of the store, or a time such as `2026-05-01T14:04Z` or `10min ago`; by default in the node's zone."
_AT = _parameter("at", f"Read the past. {_MOMENT}")
_HISTORY_PATH = _KEY_PATH.replace("/kv/", "/kv-history/")
_RAW = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
_ETAG = {
    "ETag": {"description": "The value's version, in quotes.", "required": True, "schema": {"type": "string"}}
}
_FAILED = {
    412: {"description": "A precondition does not hold. The field `version` is the key's, or 0 if absent."}
}

ROUTES = (
    FrontEndRoute(
        "GET",
        _KEY_PATH,
        "read",
        get_key,
        name="kv.get",
        parameters=[*_KEY_PARAMETERS, _AT],
        responses={
            200: {"description": "The value.", "headers": _ETAG, "content": _RAW},
            304: {"description": "If-None-Match has the value's ETag.", "headers": _ETAG},
            **_FAILED,
        },
        calls=[KeyValue.get, KeyValue.get_as_of],
    ),
    FrontEndRoute(
        "PUT",
        _KEY_PATH,
        "write",
        put_key,
        name="kv.put",
        parameters=[
            *_KEY_PARAMETERS,
            _parameter(
                "ttl",
                "The time after which the key expires, such as 30s.",
                pattern="^[1-9][0-9]*(ms|s|min|h|d)?$",
            ),
            _parameter("lease", "The lease with which the key ends.", pattern=f"^{_VERSION.pattern}$"),
        ],
        body={"content": _RAW},
        responses={
            200: _json("The value was written.", Stored, headers=_ETAG),
            201: _json("The key was created, as If-None-Match: * required.", Stored, headers=_ETAG),
            **_FAILED,
        },
        calls=[KeyValue.put, KeyValue.put_with_ttl, KeyValue.set_if_version, KeyValue.txn],
    ),
    FrontEndRoute(
        "DELETE",
        _KEY_PATH,
        "write",
        delete_key,
        name="kv.delete",
        parameters=_KEY_PARAMETERS,
        responses={204: {"description": "The key was deleted."}, **_FAILED},
        calls=[KeyValue.delete, KeyValue.set_if_version, KeyValue.txn],
    ),
    FrontEndRoute(
        "GET",
        "/kv",
        "read",
        list_keys,
        name="kv.list",
        parameters=[
            _PREFIX,
            _parameter(
                "separator", "List the keys that have this text after the prefix as folders, such as /."
            ),
            _AT,
            _AFTER,
            _LIMIT,
            _parameter("reverse", "List in descending order.", type="boolean"),
            _parameter("keys_only", "Leave out the values.", type="boolean"),
        ],
        responses={200: _json("One page.", Listing)},
        calls=[KeyValue.list_as_of],
    ),
    FrontEndRoute(
        "DELETE",
        "/kv",
        "write",
        delete_prefix,
        name="kv.delete_prefix",
        parameters=[
            {**_parameter("prefix", "The start of the keys to delete.", minLength=1), "required": True}
        ],
        responses={200: _json("The keys were deleted.", Removed)},
        calls=[KeyValue.delete_prefix],
    ),
    FrontEndRoute(
        "GET",
        "/kv-watch",
        "read",
        watch,
        name="kv.watch",
        parameters=[
            _PREFIX,
            _parameter("from", "An id of this stream, or `now`, to skip the current values."),
            _LAST_EVENT,
        ],
        responses=_events(reset=Marker, changes=Changes, ready=Marker),
        streams=True,
    ),
    FrontEndRoute(
        "GET",
        _HISTORY_PATH,
        "read",
        get_history,
        name="kv.history",
        parameters=[
            _KEY_PARAMETERS[0],
            _parameter("before", "Only changes before this version.", pattern=f"^{_VERSION.pattern}$"),
            _LIMIT,
        ],
        responses={200: _json("One page.", KeyHistory)},
        calls=[KeyValue.key_history],
    ),
    FrontEndRoute(
        "DELETE",
        _HISTORY_PATH,
        "write",
        erase_history,
        name="kv.erase",
        parameters=_KEY_PARAMETERS[:1],
        responses={200: _json("The values were erased.", Removed)},
        calls=[KeyValue.erase_history],
    ),
    FrontEndRoute(
        "GET",
        "/kv-diff",
        "read",
        diff,
        name="kv.diff",
        parameters=[
            _PREFIX,
            {**_parameter("since", _MOMENT), "required": True},
            _parameter("until", f"{_MOMENT} By default now."),
            _AFTER,
            _LIMIT,
        ],
        responses={200: _json("One page.", Diff)},
        calls=[KeyValue.diff_keys],
    ),
    FrontEndRoute(
        "POST",
        "/kv-rollback",
        "write",
        roll_back,
        name="kv.rollback",
        parameters=[
            {**_parameter("prefix", "The start of the keys.", minLength=1), "required": True},
            {**_parameter("to", _MOMENT), "required": True},
        ],
        responses={200: _json("The keys were rolled back.", RolledBack)},
        calls=[KeyValue.roll_back_keys],
    ),
    FrontEndRoute(
        "GET",
        "/kv-changes",
        "read",
        watch_since,
        name="kv.changes",
        parameters=[_PREFIX, {**_parameter("since", _MOMENT), "required": True}, _LAST_EVENT],
        responses=_events(changes=ChangePage),
        calls=[KeyValue.changes_since],
        streams=True,
    ),
)
