"""The commands of `raftlog kv` for past versions: `history`, `diff`, `rollback` and `erase`."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

import click

from raftlog import BlockingClient, Invocation, MachineError
from raftlog.extend import BlockingCalls, has_shard_tag
from statemachines.cli_arguments import KEY, ParsedType, TextCommand
from statemachines.kv import Change, Difference, KeyValue, Listing, RolledBack, Versioned
from statemachines.kv.cli.export_file import value_as_json
from statemachines.kv.cli.output import as_line, keys_text, progress_bar
from statemachines.kv.moments import parse_moment

MOMENT = ParsedType("version|time", parse_moment)
_MOMENT_HELP = "a version, or a time such as '10min ago' or '2026-05-01 14:04'."


class _ShardDiff(NamedTuple):
    client: BlockingClient
    since: int
    until: int
    differences: list[Difference]


@click.command(cls=TextCommand)
@click.argument("key", type=KEY)
@click.option(
    "--limit", type=click.IntRange(1, 10_000), default=100, show_default=True, help="Max changes to list."
)
@click.option("--before", type=click.IntRange(1, 2**63 - 1), help="Only changes before this version.")
@click.pass_obj
def history(raftlog: Invocation, key: str, limit: int, before: int | None) -> None:
    """Print the kept changes of KEY, newest first: the version, the time, the key and the value, if it was written."""
    with raftlog.connect(KeyValue) as client:
        page = client.call(KeyValue.key_history, key, before=before, limit=limit)
    lines = list(map(_change_line, page.changes))
    if page.before is None and page.changes and (first := page.changes[-1].previous) is not None:
        lines.append(f"{first.version}\tearlier\t{as_line(key, first.value)}")
    raftlog.answer(
        {"key": key, "changes": list(map(_change_as_json, page.changes)), "before": page.before},
        "\n".join(lines) or f"no change of {key!r} is kept",
    )
    if page.before is not None:
        click.echo(f"more: --before {page.before}", err=True)


@click.command(cls=TextCommand)
@click.argument("argument", type=KEY, required=False, metavar="[PREFIX]")
@click.option("--prefix", type=KEY, help="The same as PREFIX.")
@click.option(
    "--from", "--since", "since", type=MOMENT, required=True, help=f"The earlier state: {_MOMENT_HELP}"
)
@click.option("--to", "until", type=MOMENT, help="The later state; by default the present.")
@click.pass_obj
def diff(
    raftlog: Invocation,
    argument: str | None,
    prefix: str | None,
    since: int | datetime,
    until: int | datetime | None,
) -> None:
    """Print how the keys that start with PREFIX have changed: `-` before an old value, and `+` before a new one."""
    if argument is not None and prefix is not None:
        raise click.UsageError("give PREFIX or --prefix, not both")
    with raftlog.connect(KeyValue) as client:
        differences = _merged(_read_diffs(client, argument or prefix or "", since, until))
    lines = (
        f"? {as_line(each.key, None)} (erased)" if side is None else f"{sign} {as_line(each.key, side.value)}"
        for each in differences
        for sign, side in (("-", each.old), ("+", each.new))
        if side is not None or (each.skipped == "erased" and (sign == "-" or each.old))
    )
    raftlog.answer({"differences": list(map(_difference_as_json, differences))}, "\n".join(lines) or None)


@click.command(cls=TextCommand)
@click.argument("key", type=KEY, required=False)
@click.option("--prefix", type=KEY, help="Roll back the keys that start with this text, in place of KEY.")
@click.option("--to", type=MOMENT, required=True, help=f"The state to return to: {_MOMENT_HELP}")
@click.option("--dry-run", is_flag=True, help="Only print what would change.")
@click.option(
    "--in-steps", is_flag=True, help="Write 500 keys at a time, without a limit. Readers see the steps."
)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation if the prefix is empty.")
@click.pass_obj
def rollback(
    raftlog: Invocation,
    key: str | None,
    prefix: str | None,
    to: int | datetime,
    dry_run: bool,
    in_steps: bool,
    yes: bool,
) -> None:
    """Give KEY, or the keys with a prefix, their earlier values, and delete those that did not exist then.

    A rollback is atomic in each shard. Keys with a TTL, lease or session are skipped. Exit code 1: with --in-steps,
    other clients changed some keys first.

    --in-steps leaves the keys that other clients change meanwhile. If it is interrupted, repeat it within an hour.
    """
    if (key is None) == (prefix is None):
        raise click.UsageError("give either KEY or --prefix")
    counts, before = Counter(written=0, deleted=0, skipped=0, conflicts=0), None
    with raftlog.connect(KeyValue) as client:
        if key is not None:
            if dry_run:
                _print_dry_run(raftlog, counts, list(filter(None, [client.call(KeyValue.diff_key, key, to)])))
                return
            result = client.call(KeyValue.roll_back_key, key, to)
            counts.update({name: getattr(result, name) for name in counts})
            _print_rollback(raftlog, counts, result.before, "the same key ")
            return
        assert prefix is not None, "there is no key"
        shards = _read_diffs(client, prefix, to, None)
        differences = _merged(shards)
        if dry_run:
            _print_dry_run(raftlog, counts, differences)
            return
        if not prefix and not yes:
            click.confirm(
                f"The prefix is empty. Roll back {keys_text(len(differences))}?", abort=True, err=True
            )
        try:
            with progress_bar() as bar:
                task = bar.add_task("writing", total=len(differences))
                for number, shard in enumerate(shards):
                    with _naming_shard(number, len(shards)):
                        for step in _roll_back(shard, prefix, in_steps=in_steps):
                            counts.update({name: getattr(step, name) for name in counts})
                            before = step.before if len(shards) == 1 else None
                            bar.update(task, completed=counts.total())
        except BaseException:
            again = to if isinstance(to, int) else repr(to.isoformat())
            if done := counts["written"] + counts["deleted"]:
                click.echo(
                    f"{keys_text(done)} are rolled back; to finish, repeat with --to {again}", err=True
                )
            raise
    _print_rollback(raftlog, counts, before)


@click.command(cls=TextCommand)
@click.argument("key", type=KEY)
@click.pass_obj
def erase(raftlog: Invocation, key: str) -> None:
    """Erase the earlier values of KEY. Its current value stays, unless you delete the key first.

    No read or watch returns the values any more. For disks, see `raftlog docs kv#erase-a-keys-past`.
    """
    with raftlog.connect(KeyValue) as client:
        count = client.call(KeyValue.erase_history, key)
    raftlog.answer({"key": key, "erased": count}, f"erased {count:,} earlier value{'s' * (count != 1)}")


def listing_as_of(
    client: BlockingCalls, prefix: str, at: int | datetime, after: str | None, options: Mapping[str, Any]
) -> Listing:
    """Return the next page of a past listing that has any names, or else the last page."""
    while True:
        page = client.call(KeyValue.list_as_of, prefix, at, after=after, **options)
        if page.entries or page.folders or page.after is None:
            return page
        at, after = page.version, page.after


def print_changes(raftlog: Invocation, prefix: str, since: int | datetime) -> None:
    """Print the changes after a version or a time, until interrupted."""
    from statemachines.kv.watch import watch_since

    with raftlog.connect(KeyValue) as client:
        for change in client.follow(lambda client: watch_since(client, prefix, since)):
            raftlog.answer(_change_as_json(change), _change_line(change))


def time_text(micros: int) -> str:
    """Format a log time exactly, so that `--to` with this text includes the change at that time."""
    time = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=micros)
    return time.astimezone().isoformat(timespec="microseconds")


def _print_dry_run(raftlog: Invocation, counts: Counter[str], differences: Sequence[Difference]) -> None:
    counts.update(map(_outcome, differences))
    lines = [
        f"would be {_outcome(each)}\t{as_line(each.key, None if each.old is None else each.old.value)}"
        for each in differences
    ]
    document = {**counts, "dry_run": True, "differences": list(map(_difference_as_json, differences))}
    raftlog.answer(document, "\n".join(lines) or "no key differs")


def _print_rollback(raftlog: Invocation, counts: Counter[str], before: int | None, what: str = "") -> None:
    lines = [f"wrote {keys_text(counts['written'])}, and deleted {counts['deleted']:,}"]
    if counts["skipped"]:
        lines.append(f"skipped {keys_text(counts['skipped'])} as temporary or erased; --dry-run lists them")
    if counts["conflicts"]:
        lines.append(f"left {keys_text(counts['conflicts'])} that other clients changed meanwhile")
    if before is not None:
        lines.append(f"to undo this, roll back {what}--to {before}")
    raftlog.answer({**counts, "dry_run": False, "before": before}, "\n".join(lines))
    if counts["conflicts"]:
        raise click.exceptions.Exit(1)


def _read_diffs(
    client: BlockingClient, prefix: str, since: int | datetime, until: int | datetime | None
) -> list[_ShardDiff]:
    shards = [client] if has_shard_tag(prefix) else client.shards(KeyValue, serving=True)
    if len(shards) > 1 and (isinstance(since, int) or isinstance(until, int)):
        raise click.UsageError(
            "each shard counts its own versions: give a time, or one shard as in --machine NAME.0"
        )
    diffs = []
    with progress_bar() as bar:
        for number, shard in enumerate(bar.track(shards, description="comparing")):
            with _naming_shard(number, len(shards)):
                page = shard.call(KeyValue.diff_keys, prefix, since, until)
            diffs.append(_ShardDiff(shard, page.since, page.until, list(page.differences)))
            while page.after is not None:
                page = shard.call(KeyValue.diff_keys, prefix, page.since, page.until, after=page.after)
                diffs[-1].differences.extend(page.differences)
    return diffs


def _merged(shards: Sequence[_ShardDiff]) -> list[Difference]:
    return sorted((each for shard in shards for each in shard.differences), key=lambda each: each.key)


def _outcome(difference: Difference) -> str:
    return "skipped" if difference.skipped else "written" if difference.old else "deleted"


def _roll_back(shard: _ShardDiff, prefix: str, *, in_steps: bool) -> Iterator[RolledBack]:
    if not in_steps:
        yield shard.client.call(KeyValue.roll_back_keys, prefix, shard.since)
        return
    after = None
    while True:
        yield (step := shard.client.call(KeyValue.roll_back_page, prefix, shard.since, shard.until, after))
        if (after := step.after) is None:
            return


@contextmanager
def _naming_shard(number: int, shards: int) -> Iterator[None]:
    try:
        yield
    except MachineError:
        if shards > 1:
            click.echo(f"shard {number} has rejected the request", err=True)
        raise


def _change_line(change: Change) -> str:
    return f"{change.version}\t{time_text(change.time)}\t{as_line(change.key, change.value)}"


def _change_as_json(change: Change) -> dict[str, object]:
    value = {"removed": True} if change.value is None else value_as_json(change.value)
    return {
        "key": change.key,
        **value,
        "version": change.version,
        "time": time_text(change.time),
        "previous": _as_json(change.previous),
    }


def _difference_as_json(each: Difference) -> dict[str, object]:
    return {
        "key": each.key,
        "old": _as_json(each.old),
        "new": _as_json(each.new),
        "skipped": each.skipped,
    }


def _as_json(stored: Versioned | None) -> dict[str, object] | None:
    return None if stored is None else {**value_as_json(stored.value), "version": stored.version}
