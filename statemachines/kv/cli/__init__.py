"""`raftlog kv`: the command-line interface of the key-value store, and an example of a plugin.

Each plugin command receives an `Invocation` as click's `obj`. Its `connect` method returns a client for the nodes
that the user named, and its `answer` method prints a result as text or JSON. `raftlog` adds the flags for both,
prints errors as one sentence, and maps them to exit codes.

- `past_commands`, `limit_commands`: the commands for past versions, and for the quota and the history's limits.
- `output`: shared text and progress bars.
- `txn_syntax`: the conditions and operations of `kv txn`.
- `transfer_commands`, `transfer`, `export_file`: `kv export` and `kv import`, their work, and their file formats.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from raftlog import BlockingClient, Client, Invocation, Level, Now, Position
from raftlog.extend import Seconds, decode_text, format_duration, parse_start
from statemachines.cli_arguments import (
    KEY,
    ParsedType,
    TextCommand,
    encoded,
    has_separator,
    level_option,
    milliseconds,
)
from statemachines.kv import (
    MAX_OPERATIONS,
    MAX_TTL,
    Changed,
    Condition,
    Deleted,
    Entry,
    Got,
    Incremented,
    Item,
    KeyValue,
    Mismatch,
    NoSuchLease,
    NotANumber,
    Operation,
    OperationResult,
    Overflow,
    Put,
    Scanned,
    Unsupported,
    Written,
)
from statemachines.kv.cli.export_file import value_as_json
from statemachines.kv.cli.limit_commands import quota, retention
from statemachines.kv.cli.output import as_line
from statemachines.kv.cli.past_commands import (
    MOMENT,
    diff,
    erase,
    history,
    listing_as_of,
    print_changes,
    rollback,
)
from statemachines.kv.cli.transfer_commands import export, import_
from statemachines.kv.cli.txn_syntax import parse_condition, parse_operation, parse_script

if TYPE_CHECKING:
    from statemachines.kv.watch import Watch


class _Commands(click.Group):
    command_class: type[click.Command] | None = TextCommand


_UNKNOWN_FLAGS_AS_TEXT = {"ignore_unknown_options": True}
_MAX_VALUE_BYTES = 1 << 20
"""The max size of a value. Reading a larger file stops just past this limit."""
_TTL = Seconds(0.001, MAX_TTL / 1000, destructive=True)
_LEASE = click.IntRange(1, 2**63 - 1)
_OPERATION = ParsedType("operation", parse_operation)
_at_option = click.option(
    "--at", type=MOMENT, help="Read the past: a version, or a time such as '10min ago'."
)
_ttl_option = click.option(
    "--ttl",
    type=_TTL,
    metavar="TIME",
    help="Remove the key after this time, unless it is written again: 500ms, 10min, 6h, or seconds.",
)


@click.group(cls=_Commands)
def kv() -> None:
    """Read and write the key-value store."""


@kv.command(context_settings=_UNKNOWN_FLAGS_AS_TEXT)
@click.argument("key", type=KEY)
@click.argument("value", required=False)
@click.option(
    "--file", "file", type=click.File("rb"), help="Take the value from a file; - is standard input."
)
@_ttl_option
@click.option("--lease", type=_LEASE, metavar="ID", help="Remove the key when this lease ends.")
@click.pass_obj
def put(
    raftlog: Invocation,
    key: str,
    value: str | None,
    file: BinaryIO | None,
    ttl: float | None,
    lease: int | None = None,
) -> None:
    """Write VALUE under KEY.

    `--file -` stores standard input. Put `--` before KEY to store any VALUE as it is, also `-`.
    """
    if (value is None) == (file is None):
        raise click.UsageError(
            "give the value either as an argument or with --file; write -- before one that looks like a flag"
        )
    if ttl is not None and lease is not None:
        raise click.UsageError("give --ttl or --lease, not both")
    content = _read_value(raftlog, value or "", file)
    with _connect(raftlog) as client:
        if lease is not None:
            version = client.call(KeyValue.put_many, [Put(key, content, lease=lease)])
        elif ttl is None:
            version = client.call(KeyValue.put, key, content)
        else:
            version = client.call(KeyValue.put_with_ttl, key, content, timedelta(seconds=ttl))
    raftlog.answer({"key": key, "version": version}, f"version {version}")


@kv.command(context_settings=_UNKNOWN_FLAGS_AS_TEXT)
@click.argument("key", type=KEY)
@_at_option
@level_option
@click.pass_obj
def get(raftlog: Invocation, key: str, level: Level, at: int | datetime | None = None) -> None:
    """Print the value of KEY, byte for byte. Exit code 1: the key does not exist."""
    with raftlog.connect(KeyValue) as client:
        call = client.at(level).call
        stored = call(KeyValue.get, key) if at is None else call(KeyValue.get_as_of, key, at)
    if stored is None:
        raise raftlog.refuse(f"there is no key {key!r}")
    raftlog.answer({"key": key, **value_as_json(stored.value), "version": stored.version}, None)
    if not raftlog.json:
        _print_bytes(stored.value)


@kv.command(context_settings=_UNKNOWN_FLAGS_AS_TEXT)
@click.argument("key", type=KEY, required=False, metavar="KEY")
@click.option(
    "--prefix",
    is_flag=True,
    help="Atomically remove all keys that start with KEY, if there are any; with shards, shard by shard.",
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation if the prefix is empty.")
@click.pass_obj
def delete(raftlog: Invocation, key: str | None, prefix: bool = False, yes: bool = False) -> None:
    """Remove KEY. Exit code 1: the key does not exist."""
    if key is None:
        if prefix == yes:
            raise click.UsageError("Missing argument 'KEY'.")
        key = "--prefix" if prefix else "--yes"  # a lone word is the key, even if it looks like a flag
    elif prefix:
        with _connect(raftlog) as client:
            if not key and not yes:
                question = (
                    f"The prefix is empty. Delete all {client.call(KeyValue.count):,} keys of the store?"
                )
                click.confirm(question, abort=True, err=True)
            deleted = sum(client.call_all_shards(KeyValue.delete_prefix, key))
        raftlog.answer({"prefix": key, "deleted": deleted}, f"deleted {deleted:,} key{'s' * (deleted != 1)}")
        return
    with raftlog.connect(KeyValue) as client:
        was_there = client.call(KeyValue.delete, key)
    if not was_there:
        raise raftlog.refuse(f"there is no key {key!r}")
    raftlog.answer({"key": key, "deleted": True}, None)


@kv.command(context_settings=_UNKNOWN_FLAGS_AS_TEXT)
@click.argument("key", type=KEY)
@click.option("--if-value", help="Only if the key has this value.")
@click.option("--if-version", type=click.IntRange(0), help="Only if the key is at this version.")
@click.option("--if-absent", is_flag=True, help="Only if there is no such key.")
@click.option("--set", "value", help="Write this value.")
@click.option("--file", "file", type=click.File("rb"), help="Write the value in a file; - is standard input.")
@click.option("--delete", "remove", is_flag=True, help="Remove the key.")
@_ttl_option
@click.pass_obj
def cas(
    raftlog: Invocation,
    key: str,
    if_value: str | None,
    if_version: int | None,
    if_absent: bool,
    value: str | None,
    remove: bool,
    ttl: float | None,
    file: BinaryIO | None = None,
) -> None:
    """Atomically change KEY if it has the expected value or version. Exit code 1: it does not.

    Without --ttl, KEY keeps its TTL, lease or session.
    """
    if (if_value is not None) + (if_version is not None) + if_absent != 1:
        raise click.UsageError("say what is expected with one of --if-value, --if-version and --if-absent")
    if (value is not None) + (file is not None) + remove != 1:
        raise click.UsageError("say what to do with one of --set, --file and --delete")
    if ttl is not None and (remove or if_value is not None):
        raise click.UsageError("--ttl goes with --set, and with --if-absent or --if-version")
    new = None if remove else _read_value(raftlog, value or "", file)
    try:
        with raftlog.connect(KeyValue) as client:
            if if_value is not None:
                version = client.call(KeyValue.compare_and_set, key, encoded(if_value), new)
            elif ttl is not None and new is not None:
                version = client.call(
                    KeyValue.put_with_ttl, key, new, timedelta(seconds=ttl), if_version or 0
                )
            else:
                version = client.call(KeyValue.set_if_version, key, if_version or 0, new)
    except Mismatch as mismatch:
        actual = f"it is at version {mismatch.version}" if mismatch.version else "there is no such key"
        sentence = f"{key!r} does not hold what was expected: {actual}; nothing was changed"
        raise raftlog.refuse(sentence) from mismatch
    raftlog.answer({"key": key, "version": version}, f"version {version}")


@kv.command()
@click.option(
    "--if", "conditions", type=ParsedType("condition", parse_condition), multiple=True, help="A condition."
)
@click.option("--then", type=_OPERATION, multiple=True, help="An operation to run if all conditions hold.")
@click.option("--else", "otherwise", type=_OPERATION, multiple=True, help="An operation to run if not.")
@click.pass_obj
def txn(
    raftlog: Invocation,
    conditions: Sequence[Condition],
    then: Sequence[Operation],
    otherwise: Sequence[Operation],
) -> None:
    """Check conditions and run operations atomically. Exit code 1: a condition did not hold, so --else ran.

    Repeat each flag up to 1,024 times. Without flags, the command reads standard input like `etcdctl txn`: the
    conditions, an empty line, the operations of --then, an empty line, and those of --else.

    Quote a word with spaces. Double quotes take escapes such as \\n; all other text is stored as typed.

    \b
    Conditions, with one of = != < >:
      value(KEY) = VALUE      compares bytes, so 10 < 9
      version(KEY) = NUMBER   as `get --json` prints it, like etcd's mod(); 0 if KEY is absent
    Operations:
      put KEY VALUE [--ttl TIME | --lease ID]
      get [--prefix] KEY      with --prefix, the first 1,000 keys
      del [--prefix] KEY
      incr KEY [BY]
    """
    if not (conditions or then or otherwise) and not sys.stdin.isatty():
        if len(script := sys.stdin.buffer.read(4 * _MAX_VALUE_BYTES + 1)) > 4 * _MAX_VALUE_BYTES:
            raise raftlog.refuse("the transaction is over the limit of 1 MiB for a call; nothing was changed")
        try:
            conditions, then, otherwise = parse_script(decode_text(script))
        except ValueError as error:
            raise click.UsageError(str(error)) from error
    if not (conditions or then or otherwise):
        raise click.UsageError("give a transaction with --if, --then and --else, or pipe it to the command")
    if max(map(len, (conditions, then, otherwise))) > MAX_OPERATIONS:
        raise click.UsageError(f"each part of a transaction may have up to {MAX_OPERATIONS:,} lines")
    with _connect(raftlog) as client:
        result = client.call(KeyValue.txn, conditions, then, otherwise)
    described = [_describe_result(each) for each in result.results]
    raftlog.answer(
        {
            "succeeded": result.succeeded,
            "results": [fields for fields, _ in described],
            "version": result.version,
        },
        "\n".join(
            [
                "succeeded" if result.succeeded else "failed",
                *(line for _, lines in described for line in lines),
            ]
        ),
    )
    if not result.succeeded:
        raise click.exceptions.Exit(1)


@kv.command(context_settings=_UNKNOWN_FLAGS_AS_TEXT)
@click.argument("key", type=KEY)
@click.argument("by", type=click.IntRange(-(2**63), 2**63 - 1), default=1)
@click.pass_obj
def incr(raftlog: Invocation, key: str, by: int) -> None:
    """Atomically add BY (default 1, may be negative) to the number in KEY, and print the sum. A missing key is 0."""
    with _connect(raftlog) as client:
        total = client.call(KeyValue.increment, key, by)
    raftlog.answer({"key": key, "value": total}, str(total))


@kv.command("ttl")
@click.argument("key", type=KEY)
@click.argument("time", type=_TTL, required=False)
@click.option("--remove", is_flag=True, help="Make the key permanent.")
@click.pass_obj
def ttl_(raftlog: Invocation, key: str, time: float | None, remove: bool) -> None:
    """Print the time that KEY has left, or make KEY expire after TIME. Exit code 1: the key does not exist.

    Setting or removing the TTL detaches the key from its lease or session.
    """
    if time is not None and remove:
        raise click.UsageError("give TIME or --remove, not both")
    ttl, lease, session = None if time is None else milliseconds(time), None, False
    with _connect(raftlog) as client:
        if ttl is not None or remove:
            exists = client.call(KeyValue.set_ttl, key, None if time is None else timedelta(seconds=time))
        elif exists := (entry := client.call(KeyValue.get_entry, key)) is not None:
            assert entry is not None
            ttl, lease, session = entry.ttl, entry.lease, entry.session
    if not exists:
        raise raftlog.refuse(f"there is no key {key!r}")
    words = "ends with its session" if session else "permanent" if ttl is None else _time_left(ttl)
    raftlog.answer(
        {"key": key, "ttl_ms": ttl, "lease": lease, "session": session},
        f"{words} (lease {lease})" if lease else words,
    )


@kv.group("lease", cls=_Commands)
def lease_() -> None:
    """Manage leases. The keys that you write with `put --lease ID` are removed when their lease ends."""


@lease_.command()
@click.argument("time", type=_TTL)
@click.pass_obj
def grant(raftlog: Invocation, time: float) -> None:
    """Create a lease that ends unless it is renewed within TIME, and print its id."""
    with _connect(raftlog) as client:
        lease = client.call(KeyValue.grant_lease, timedelta(seconds=time))
    raftlog.answer({"lease": lease, "ttl_ms": milliseconds(time)}, str(lease))


@lease_.command()
@click.argument("lease", type=_LEASE)
@click.pass_obj
def renew(raftlog: Invocation, lease: int) -> None:
    """Give LEASE its whole time again. Exit code 1: the lease has ended."""
    with _connect(raftlog) as client:
        ttl = client.call(KeyValue.renew_lease, lease)
    raftlog.answer({"lease": lease, "ttl_ms": ttl}, None)


@lease_.command()
@click.argument("lease", type=_LEASE)
@click.pass_obj
def revoke(raftlog: Invocation, lease: int) -> None:
    """End LEASE and remove its keys. Exit code 1: the lease has already ended."""
    with _connect(raftlog) as client:
        deleted = client.call(KeyValue.revoke_lease, lease)
    raftlog.answer({"lease": lease, "deleted": deleted}, None)


@kv.command("range")
@click.argument("prefix", type=KEY, default="")
@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=1000, show_default=True, help="Max keys to list."
)
@click.option("--after", type=KEY, help="Only keys after this one, to continue a listing.")
@click.option(
    "--folders", is_flag=True, help="List the keys with a further / after PREFIX as one folder each."
)
@click.option("--keys-only", is_flag=True, help="Leave out the values.")
@click.option("--reverse", is_flag=True, help="List in descending order.")
@_at_option
@level_option
@click.pass_obj
def range_(
    raftlog: Invocation,
    prefix: str,
    limit: int,
    after: str | None,
    level: Level,
    folders: bool = False,
    keys_only: bool = False,
    reverse: bool = False,
    at: int | datetime | None = None,
) -> None:
    """List the keys that start with PREFIX and their values, in order, one per line.

    Control characters and non-text bytes are escaped as in Python. Use `get` or --json for the exact bytes.
    """
    with raftlog.connect(KeyValue) as client:
        options: dict[str, Any] = {
            "separator": "/" * folders,
            "limit": limit,
            "reverse": reverse,
            "keys_only": keys_only,
        }
        if at is None:
            page = client.at(level).call(KeyValue.list_keys, prefix, after=after, **options)
        else:
            page = listing_as_of(client.at(level), prefix, at, after, options)
            at = page.version
    entries, names, after = page.entries, page.folders, page.after
    rows = {item.key: item.value for item in entries} | dict.fromkeys(names)
    lines = [as_line(key, rows[key]) for key in sorted(rows, reverse=reverse)]
    listing = {"items": list(map(_item_as_json, entries)), "after": after} | (
        {} if at is None else {"version": at}
    )
    raftlog.answer({**listing, "folders": names} if folders else listing, "\n".join(lines) or None)
    if after is not None:
        click.echo(f"more: --after {after!r}{'' if at is None else f' --at {at}'}", err=True)


@kv.command()
@click.argument("prefix", type=KEY, default="")
@click.option(
    "--from",
    "start",
    type=ParsedType("position", parse_start),
    help="Print only changes, starting at a previously printed position or at `now`.",
)
@click.option(
    "--since", type=MOMENT, help="Print the changes after a kept version or time, as `history` does."
)
@click.pass_obj
def watch(
    raftlog: Invocation, prefix: str, start: Position | Now | None, since: int | datetime | None = None
) -> None:
    """Print the current values of the keys that start with PREFIX, then every change, until interrupted.

    Each line shows the position to resume from, the key and its value. A removed key has no value.
    """
    if since is not None:
        if start is not None:
            raise click.UsageError("give --from or --since, not both")
        print_changes(raftlog, prefix, since)
        return
    from statemachines.kv.watch import Watch

    watches: list[Watch] = []

    def watch(client: Client) -> AsyncIterator[Changed]:
        watches.append(Watch(client, prefix, start=start))
        return _warn_of_outages(watches[0])

    with raftlog.connect(KeyValue) as client:
        for change in client.follow(watch):
            position = watches[0].position
            value = {"removed": True} if change.value is None else value_as_json(change.value)
            answer = {"key": change.key, **value, "version": change.version}
            answer["next"] = position and str(position)
            raftlog.answer(answer, f"{position or '-'}\t{as_line(change.key, change.value)}")


@kv.command()
@click.argument("prefix", type=KEY, default="")
@level_option
@click.pass_obj
def count(raftlog: Invocation, prefix: str, level: Level) -> None:
    """Print the number of keys that start with PREFIX."""
    with raftlog.connect(KeyValue) as client:
        keys = client.at(level).call(KeyValue.count, prefix)
    raftlog.answer({"prefix": prefix, "count": keys}, str(keys))


for _command in (export, import_, history, diff, rollback, erase, retention, quota):
    kv.add_command(_command)


async def _warn_of_outages(watch: "Watch") -> AsyncIterator[Changed]:
    """Yield a watch's changes, and say on standard error when shards become unavailable or recover."""
    timer: asyncio.TimerHandle

    def check(reported: tuple[int, ...]) -> None:
        nonlocal timer
        if (shards := watch.unavailable_shards) != reported:
            warning = (
                f"warning: the changes of these unavailable shards are delayed: {', '.join(map(str, shards))}"
            )
            click.echo(warning if shards else "all shards are available again", err=True)
        timer = loop.call_later(1, check, shards)

    loop = asyncio.get_running_loop()
    timer = loop.call_later(1, check, ())
    try:
        async for change in watch:
            yield change
    finally:
        timer.cancel()


@contextmanager
def _connect(raftlog: Invocation) -> Iterator[BlockingClient]:
    """Connect to the store, and report its errors as sentences."""
    try:
        with raftlog.connect(KeyValue) as client:
            yield client
    except NoSuchLease as error:
        raise raftlog.refuse(
            f"lease {error.lease} has ended or never existed; nothing was changed"
        ) from error
    except NotANumber as error:
        raise raftlog.refuse(f"the value of {error.key!r} is not an integer; nothing was changed") from error
    except Overflow as error:
        raise raftlog.refuse(
            f"the sum for {error.key!r} does not fit into 64 bits; nothing was changed"
        ) from error
    except Unsupported as error:
        raise raftlog.refuse(f"{error.reason}; nothing was changed") from error


def _describe_result(result: OperationResult) -> tuple[dict[str, object], list[str]]:
    """Return the JSON form and the lines of text for the result of one operation."""
    match result:
        case Written(version):
            return {"version": version}, [f"version {version}"]
        case Deleted(count):
            return {"deleted": count}, [f"deleted {count}"]
        case Incremented(total, version):
            return {"value": total, "version": version}, [str(total)]
        case Got(key, value, version):
            return _item_as_json(result), [as_line(key, value)]
        case Scanned(items, after):
            lines = [as_line(item.key, item.value) for item in items]
            more = [] if after is None else [f"more: --after {after!r}"]
            return {"items": list(map(_item_as_json, items)), "after": after}, lines + more


def _item_as_json(item: Entry | Item | Got) -> dict[str, object]:
    return {
        "key": item.key,
        **({} if item.value is None else value_as_json(item.value)),
        "version": item.version,
    }


def _time_left(ttl: int) -> str:
    return format_duration(ttl // 1000 or ttl / 1000)


def _read_value(raftlog: Invocation, argument: str, file: BinaryIO | None = None) -> bytes:
    if argument == "-" and not has_separator():
        # Callers mean both: `echo x | raftlog kv put KEY -`, and a loop whose data has a hyphen.
        raise click.UsageError(
            "the value is -: use --file - to store standard input, or put -- before KEY to store a hyphen. Nothing "
            "was written"
        )
    content = encoded(argument) if file is None else file.read(_MAX_VALUE_BYTES + 1)
    if len(content) > _MAX_VALUE_BYTES:
        raise raftlog.refuse("the value is over the limit of 1 MiB for a call; nothing was written")
    return content


def _print_bytes(value: bytes) -> None:
    """Write a value to standard output unchanged, adding a final newline only on a terminal."""
    sys.stdout.buffer.write(value)
    if sys.stdout.isatty() and not value.endswith(b"\n"):
        sys.stdout.buffer.write(b"\n")
    sys.stdout.buffer.flush()
