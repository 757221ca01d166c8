"""The web console page of the key-value store."""

import time
from collections.abc import Sequence
from datetime import datetime
from itertools import pairwise
from typing import Any

from raftlog import CallFailed, ConsolePage, MachineError, Method
from raftlog.extend import has_shard_tag
from statemachines.kv import MAX_TTL, Entry, IfVersion, KeyValue, Mismatch, NoHistory, NotKept, Put
from statemachines.kv.moments import parse_moment
from statemachines.kv.previews import digest_keys, digest_rollback
from statemachines.kv.values import (
    MAX_KEYS,
    MAX_OPERATIONS,
    Delete,
    Deleted,
    Difference,
    RolledBack,
    TxnResult,
)

_ROWS = 50
_MAX_DIFF_PAGES = 200
_MAX_DIFF_BYTES = 32 << 20
_MAX_TRANSACTION_BYTES = 512 << 10
"""Half of the limit for one call, which leaves room for the encoding."""
_MAX_EDITABLE_CHARACTERS = 20_000
_MAX_FIELD_BYTES = 1500
"""The max size of a value in a page's address. Servers limit a URL to about 8 KiB, and escapes triple its size."""
_CHANGED_MEANWHILE = "Nothing was done: another client has changed a key meanwhile. Check it again."


async def keys(page: ConsolePage) -> None:
    """Render the console page of `KeyValue`: a paginated folder, or the details of one key or lease."""
    page.forms(
        KeyValue,
        [
            KeyValue.get,
            KeyValue.expires_at,
            KeyValue.scan,
            KeyValue.count,
            KeyValue.get_entry,
            KeyValue.list_keys,
            KeyValue.increment,
            KeyValue.grant_lease,
            KeyValue.renew_lease,
            KeyValue.lease_info,
            KeyValue.store_usage,
        ],
        destructive=[
            KeyValue.put,
            KeyValue.put_with_ttl,
            KeyValue.set_ttl,
            KeyValue.delete,
            KeyValue.compare_and_set,
            KeyValue.set_if_version,
            KeyValue.revoke_lease,
        ],
    )
    key = page.get("key")
    if page.get("since") is not None:
        await _render_changes(page, page.get("prefix") or "", key)
        return
    if key is not None:
        await _render_key(page, key)
        await _render_history(page, key)
        return
    if lease := page.number("lease"):
        await _render_lease(page, lease)
        return
    prefix, after = page.field("prefix", "Keys that begin with"), page.get("after")
    _breadcrumbs(page, prefix)
    listing = await page.call(KeyValue.list_keys, prefix, separator="/", after=after, limit=_ROWS)
    start = prefix.rfind("/") + 1
    rows: list[list[object]] = []
    for folder in listing.folders:
        size = _keys(await page.call(KeyValue.count, folder))
        rows.append(
            [
                page.link(folder[start:], prefix=folder),
                f"Folder with {size}",
                page.time(None),
                page.time(None),
            ]
        )
    rows += (
        [
            page.link(entry.key[start:] or entry.key, key=entry.key),
            entry.value,
            entry.version,
            _end_of(page, entry),
        ]
        for entry in listing.entries
    )
    count = await page.call(KeyValue.count, prefix)
    page.table(f"Keys: {count:,}", ["Key", "Value", "Version", "Expires"], rows)
    page.line(
        page.link("First keys", prefix=prefix) if after is not None else None,
        page.link("Next keys", prefix=prefix, after=listing.after) if listing.after is not None else None,
        page.link("Recent changes", prefix=prefix, since="10min ago"),
        page.action(
            "Put a key",
            "Write this key, unless it exists already?",
            KeyValue.set_if_version,
            {"version": 0},
            {"key": prefix, "value": ""},
            errors={Mismatch: "This key exists already. Open it to edit its value."},
        ),
        # The root has no such button, and `delete_prefix` has no form, whose empty field would mean every key.
        await _delete_folder(page, prefix) if prefix.endswith("/") and count else None,
    )


async def _delete_folder(page: ConsolePage, prefix: str) -> object:
    """Return the action that deletes a folder, unless its keys change before the confirmation."""
    if not page.may_write:
        return None
    if _spans_shards(page, prefix):
        return "To delete this folder, choose a shard above: each shard has a part of its keys."
    listing = await page.call(KeyValue.list_keys, prefix, limit=MAX_OPERATIONS, keys_only=True)
    names = [entry.key for entry in listing.entries]
    is_listed = listing.after is None and _fits_transaction(names)
    count, digest = len(names), digest_keys(names)
    if not is_listed:
        try:
            count, digest = await page.call(KeyValue.preview_deletion, prefix)
        except CallFailed:  # a leader of the previous release lacks the query
            return "This folder cannot be checked for a deletion now."

    def report(outcome: ConsolePage, result: TxnResult | int) -> None:
        if isinstance(result, TxnResult):
            result = sum(each.count for each in result.results if isinstance(each, Deleted))
        outcome.line(f"Deleted {_keys(result)}.")

    # Naming the keys also spares a key that arrives after the recheck. A larger folder fits no transaction,
    # so its command compares the digest.
    return page.action(
        "Delete this folder",
        f"Delete {prefix!r} with its {_keys(count)}, including all subfolders? This cannot be undone.",
        KeyValue.txn if is_listed else KeyValue.delete_as_previewed,
        {"then": [Delete(name) for name in names]} if is_listed else {"prefix": prefix, "digest": digest},
        destructive=True,
        recheck=f"delete {digest}",
        report=report,
    )


def _fits_transaction(names: Sequence[str], value_bytes: int = 0) -> bool:
    """Return whether one transaction can have a condition and an operation for each of these keys."""
    size = value_bytes + 2 * sum(len(name.encode()) for name in names)
    return len(names) <= MAX_OPERATIONS and size <= _MAX_TRANSACTION_BYTES


def _spans_shards(page: ConsolePage, prefix: str) -> bool:
    return page.is_sharded and not has_shard_tag(prefix)


def _breadcrumbs(page: ConsolePage, path: str) -> None:
    """Add links to the root and to the innermost folders of a key or prefix."""
    ends = [at + 1 for at, character in enumerate(path) if character == "/"]
    links = [page.link(path[start:end], prefix=path[:end]) for start, end in pairwise([0, *ends])]
    page.line(page.link("All keys"), *links[-20:])


def _keys(count: int) -> str:
    return f"{count:,} key{'s' * (count != 1)}"


def _end_of(page: ConsolePage, entry: Entry) -> object:
    """Return a cell that says when a key ends."""
    if entry.lease is not None:
        return page.link(f"with lease {entry.lease}", lease=entry.lease)
    return "with its client's session" if entry.session else page.time(entry.expires_at)


async def _render_lease(page: ConsolePage, lease: int) -> None:
    """Render a lease's expiry and keys, with an action to revoke the lease."""
    page.line(page.link("All keys"))
    if (info := await page.call(KeyValue.lease_info, lease, after=page.get("after"), limit=_ROWS)) is None:
        page.line(f"Lease {lease} has ended.")
        return
    page.table(f"Lease {lease}", ["Key"], ([page.link(key, key=key)] for key in info.keys))
    page.line("Unless it is renewed, the lease ends at", page.time(info.expires_at))
    question = f"End lease {lease} and delete all its keys?"
    page.line(
        page.link("Next keys", lease=lease, after=info.after) if info.after is not None else None,
        page.action("Revoke", question, KeyValue.revoke_lease, {"lease": lease}, destructive=True),
    )


async def _render_key(page: ConsolePage, key: str) -> None:
    """Render one key's value, version and expiry, with actions to edit or delete the key."""
    _breadcrumbs(page, key)
    if (current := await page.call(KeyValue.get_entry, key)) is None or current.value is None:
        page.line(f"There is no key {key!r}.")
        return
    page.text(key, current.value)
    expires = await page.call(KeyValue.expires_at, key)
    page.line(
        f"Version {current.version}, {len(current.value):,} bytes",
        expires and "Expires at",
        page.time(expires),
        *(("Expires", _end_of(page, current)) if current.lease or current.session else ()),
    )
    as_seen = {"key": key, "version": current.version}
    errors: dict[type[MachineError], str] = {Mismatch: "Another client has changed or deleted this key."}
    # Below feature level 12 no command preserves an expiry, so Edit writes the remaining TTL. `recheck` recomputes it
    # on confirmation, which also picks up an expiry that another client has set since without changing the version.
    ttl = None if expires is None else min((expires - time.time_ns() // 1000) // 1000, MAX_TTL)
    if obstacle := _why_not_editable(current.value, ttl):
        edit: object = obstacle if page.may_write else None
    elif current.session:
        edit = "Only its own client can write this key and keep its session." if page.may_write else None
    elif current.lease is not None:
        edit = _edit_leased_key(page, current, current.value) if page.may_write else None
    else:
        edit = page.action(
            "Edit",
            f"Write this value to {key!r}, unless it has changed since?{' It keeps its expiry.' if ttl else ''}",
            KeyValue.put_with_ttl if ttl else KeyValue.set_if_version,
            {"key": key, "ttl": f"{ttl}ms", "if_version": current.version} if ttl else as_seen,
            {"value": current.value.decode()},
            errors=errors,
            recheck=f"edit version {current.version}",
        )
    question = f"Delete {key!r}, unless it has changed since?"
    delete_arguments = {**as_seen, "value": None}
    page.line(
        edit,
        page.action(
            "Delete", question, KeyValue.set_if_version, delete_arguments, destructive=True, errors=errors
        ),
    )


def _edit_leased_key(page: ConsolePage, entry: Entry, value: bytes) -> object:
    """Return the link or action that edits a key and keeps its lease.

    Only a transaction keeps a lease, and a dialog cannot fill in a nested argument. The new value is therefore typed
    into a field of the page, which puts the value into the page's address.
    """
    if len(value) > _MAX_FIELD_BYTES:
        return "This value is too long to be edited here with its lease. Use raftlog kv put --lease."
    if page.number("edit") != entry.version:
        return page.link("Edit", key=entry.key, edit=entry.version, value=value.decode())
    keep = {"key": entry.key, "edit": entry.version}
    text = page.field("value", "New value", button="Review", lines=4, keep=keep)
    if text.encode() == value:
        return None
    return page.action(
        "Save",
        f"Write {text!r} to {entry.key!r}, unless it has changed since? It keeps its lease.",
        KeyValue.txn,
        {
            "conditions": [IfVersion(entry.key, "==", entry.version)],
            "then": [Put(entry.key, text.encode(), lease=entry.lease)],
        },
        recheck=f"edit version {entry.version} with lease {entry.lease}",
        report=lambda outcome, result: (
            outcome.line("The value is saved.") if result.succeeded else outcome.error(_CHANGED_MEANWHILE)
        ),
    )


def _why_not_editable(value: bytes, ttl: int | None) -> str:
    """Return why a value cannot safely be edited in a browser, or "" if it can."""
    text = value.decode(errors="replace")
    if ttl is not None and ttl < 1:
        return "This key is about to expire, so it cannot be edited."
    if text.encode() != value or "\0" in text:
        reason = "is binary"
    elif "\r" in text:
        reason = "has carriage returns, which a browser would change"
    elif len(text) > _MAX_EDITABLE_CHARACTERS:
        reason = f"has more than {_MAX_EDITABLE_CHARACTERS:,} characters"
    else:
        return ""
    return f"This value {reason}, so it cannot be edited here. Use raftlog kv put."


async def _render_history(page: ConsolePage, key: str) -> None:
    """Render a key's changes, if the store keeps them, with an action to erase them."""
    try:
        history = await page.call(
            KeyValue.key_history, key, before=page.number("before") or None, limit=_ROWS
        )
    except NoHistory:
        return
    rows = (
        [
            page.time(change.time),
            change.version,
            "(deleted)" if change.value is None else change.value,
            page.time(None) if change.previous is None else change.previous.value,
            page.link("Changes since", key=key, since=change.version - 1),
        ]
        for change in history.changes
    )
    page.table(
        "History", ["Time", "Version", "Value", "Previous value", "Undo"], rows, empty="No change is kept."
    )
    question = f"Erase all earlier values of {key!r}? This cannot be undone."
    page.line(
        history.before and page.link("Older changes", key=key, before=history.before),
        page.action("Erase the history", question, KeyValue.erase_history, {"key": key}, destructive=True)
        if history.changes
        else None,
    )


async def _render_changes(page: ConsolePage, prefix: str, key: str | None) -> None:
    """Render how one key, or else the keys with a prefix, differ from an earlier version, and offer a rollback."""
    scope = {"prefix": prefix} if key is None else {"key": key}
    _breadcrumbs(page, prefix if key is None else key)
    if key is None and _spans_shards(page, prefix):
        page.line("Each shard has its own history: choose a shard above to see its changes.")
        return
    text = page.field("since", "Changes since a version or a time", keep=scope)
    after = page.get("after")
    try:
        since = parse_moment(text, page.zone)
        if key is None:
            since, differences, is_complete = await _differences(page, prefix, since, None)
            shown, is_last = differences, is_complete
            if after is not None:
                _, shown, is_last = await _differences(page, prefix, since, after)
        else:
            difference = await page.call(KeyValue.diff_key, key, since)
            shown = differences = [] if difference is None else [difference]
            is_last = is_complete = True
    except (ValueError, NoHistory, NotKept) as error:
        page.error(f"The changes cannot be shown: {error}.")
        if isinstance(error, NotKept):
            page.line(page.link("Changes since the oldest version", **scope, since=error.oldest))
        return
    rows = (
        [
            page.link(each.key, key=each.key),
            *("(none)" if side is None else side.value for side in (each.old, each.new)),
            f"skips this {each.skipped} key" if each.skipped else "writes" if each.old else "deletes",
        ]
        for each in shown[:_ROWS]
    )
    start = f"version {since}" if isinstance(since, int) else text
    page.table(f"Changes since {start}", ["Key", "Then", "Now", "A rollback"], rows)
    has_more = len(shown) > _ROWS or (shown and not is_last)
    page.line(
        page.link("Next keys", **scope, since=since, after=shown[:_ROWS][-1].key) if has_more else None,
        _roll_back(page, prefix, key, since, differences)
        if is_complete
        else "There are too many keys to check them all here. Use raftlog kv rollback.",
    )


async def _differences(
    page: ConsolePage, prefix: str, since: int | datetime, after: str | None
) -> tuple[int, list[Difference], bool]:
    """Return the version of `since`, the differences up to one instant, and whether those are all differences."""
    differences, until, size = list[Difference](), None, 0
    pages = 0
    while True:
        pages += 1
        diff = await page.call(KeyValue.diff_keys, prefix, since, until, after=after)
        since, until, after = diff.since, diff.until, diff.after
        differences += diff.differences
        size += sum(len(side.value) for each in diff.differences for side in (each.old, each.new) if side)
        if after is None or len(differences) > MAX_KEYS or size > _MAX_DIFF_BYTES or pages == _MAX_DIFF_PAGES:
            return since, differences, after is None and len(differences) <= MAX_KEYS


def _roll_back(
    page: ConsolePage, prefix: str, key: str | None, since: int | datetime, differences: Sequence[Difference]
) -> object:
    """Return the action that undoes these differences, unless they change before the confirmation."""
    undone = [each for each in differences if not each.skipped]
    puts = [Put(each.key, each.old.value) for each in undone if each.old]
    deletes = [Delete(each.key) for each in undone if not each.old]
    skipped = len(differences) - len(undone)
    if not undone:
        return f"A rollback would change nothing: it skips {_keys(skipped)}." if skipped else None

    def report(outcome: ConsolePage, result: TxnResult | RolledBack) -> None:
        if isinstance(result, RolledBack):
            counts = result.written, result.deleted, result.skipped
        elif result.succeeded:
            counts = len(puts), len(deletes), skipped
        else:
            outcome.error(_CHANGED_MEANWHILE)
            return
        outcome.line("Wrote {}, deleted {} and skipped {}.".format(*map(_keys, counts)))

    # Either command excludes a change after the recheck. A transaction holds only so much, but also works during a
    # rolling upgrade, and however many other keys with the prefix have come and gone.
    digest = digest_rollback(undone)
    command: Method[..., ..., Any]
    given: dict[str, object]
    if _fits_transaction([each.key for each in undone], sum(len(put.value) for put in puts)):
        conditions = [IfVersion(each.key, "==", each.new.version if each.new else 0) for each in undone]
        command, given = KeyValue.txn, {"conditions": conditions, "then": [*puts, *deletes]}
    else:
        command = KeyValue.roll_back_as_previewed
        given = {
            "prefix": prefix if key is None else key,
            "to": since,
            "digest": digest,
            "is_key": key is not None,
        }
    which = f"the keys that begin with {prefix!r}" if prefix else "all keys of the store"
    return page.action(
        "Roll back",
        f"Roll back {which if key is None else f'the key {key!r}'}? This writes {_keys(len(puts))}, "
        f"deletes {_keys(len(deletes))} and skips {_keys(skipped)}.",
        command,
        given,
        destructive=True,
        recheck=f"roll back {digest}",
        report=report,
    )
