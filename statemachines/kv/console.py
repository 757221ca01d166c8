"""The web console page of the key-value store."""

import time
from itertools import pairwise

from raftlog import CallFailed, ConsolePage, MachineError
from statemachines.kv import MAX_TTL, Entry, IfVersion, KeyValue, Mismatch, NoHistory, NotKept, Put
from statemachines.kv.moments import parse_moment

_ROWS = 50
_MAX_DIFF_PAGES = 200
_MAX_EDITABLE_CHARACTERS = 20_000
_MAX_FIELD_BYTES = 1500
"""The max size of a value in a page's address. Servers limit a URL to about 8 KiB, and escapes triple its size."""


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
    if (key := page.get("key")) is not None:
        await _render_key(page, key)
        await _render_history(page, key)
        return
    if page.get("since") is not None:
        await _render_changes(page, page.get("prefix") or "")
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
        page.action(
            "Delete this folder",
            f"Delete {prefix!r} with its {_keys(count)}, including all subfolders? This cannot be undone.",
            KeyValue.delete_prefix,
            {"prefix": prefix},
            destructive=True,
            recheck=f"delete {count} keys",
        )
        if prefix.endswith("/") and count
        else None,
    )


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
    except NoHistory, CallFailed:  # a leader of an earlier release lacks the query
        return
    rows = (
        [
            page.time(change.time),
            change.version,
            "(deleted)" if change.value is None else change.value,
            page.time(None) if change.previous is None else change.previous.value,
            page.link("Changes since", prefix=key, since=change.version - 1),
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


async def _render_changes(page: ConsolePage, prefix: str) -> None:
    """Render how the keys with a prefix differ from an earlier version, with an action to roll them back."""
    _breadcrumbs(page, prefix)
    text = page.field("since", "Changes since a version or a time", keep={"prefix": prefix})
    try:
        diff = await page.call(
            KeyValue.diff_keys, prefix, parse_moment(text), after=page.get("after"), limit=_ROWS
        )
        for _ in range(_MAX_DIFF_PAGES):
            if diff.differences or diff.after is None:
                break
            diff = await page.call(KeyValue.diff_keys, prefix, diff.since, after=diff.after, limit=_ROWS)
    except (ValueError, NoHistory, NotKept) as error:
        page.error(str(error))
        if isinstance(error, NotKept):
            page.line(page.link("Changes since the oldest version", prefix=prefix, since=error.oldest))
        return
    rows = (
        [
            page.link(each.key, key=each.key),
            *("(none)" if side is None else side.value for side in (each.old, each.new)),
            f"skips this {each.skipped} key" if each.skipped else "writes" if each.old else "deletes",
        ]
        for each in diff.differences
    )
    page.table(f"Changes since version {diff.since}", ["Key", "Then", "Now", "A rollback"], rows)
    which = f"all keys that begin with {prefix!r}" if prefix else "all keys of the store"
    page.line(
        None
        if diff.after is None
        else page.link("Next keys", prefix=prefix, since=diff.since, after=diff.after),
        page.action(
            "Roll back",
            f"Give {which} their values of version {diff.since}, including keys that are not shown?",
            KeyValue.roll_back_keys,
            {"prefix": prefix, "to": diff.since},
            destructive=True,
        )
        if diff.differences
        else None,
    )
