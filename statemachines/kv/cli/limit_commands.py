"""The commands `raftlog kv quota` and `raftlog kv retention`, which show and set the limits of each shard."""

import math
from collections.abc import Callable
from datetime import timedelta

import click
import msgspec

from raftlog import BlockingClient, Invocation, parse_size
from raftlog.extend import RetentionLimit, Seconds, format_duration, format_size
from statemachines.cli_arguments import ParsedType, milliseconds
from statemachines.kv import MAX_TTL, HistoryLimits, KeyValue, Usage
from statemachines.kv.cli.output import keys_text
from statemachines.kv.cli.past_commands import time_text


def _parse_limit(text: str) -> int:
    if not 1024 <= (size := parse_size(text)) < 2**63:
        raise ValueError(f"{text!r} is out of range: give 1KiB to 8000PiB, with a unit, such as 2GiB")
    return size


_SIZE = ParsedType("size", _parse_limit)


@click.command()
@click.argument("size", type=_SIZE, required=False)
@click.option("--remove", is_flag=True, help="Let the store grow without a limit.")
@click.pass_obj
def quota(raftlog: Invocation, size: int | None, remove: bool) -> None:
    """Print the store's size and quota, or set the quota of each shard to SIZE, such as 2GiB.

    At the quota, writes that enlarge the store are rejected. Give the nodes four times as much memory.
    Reads, deletions and smaller values still work, and make room at once.

    A new store has a quota of 16 GiB. As it grows, the nodes lower that default to a quarter of the smallest node's
    memory, shared by all stores and shards on that node. They never raise a quota, or change one that you have set.
    Whatever its quota, the store also stops growing at about a third of the disk, until the disk is enlarged.
    """
    if size is not None and remove:
        raise click.UsageError("give SIZE or --remove, not both")
    with raftlog.connect(KeyValue) as client:
        if size is not None or remove:
            client.call_all_shards(KeyValue.set_store_quota, size)
        _report(raftlog, client, _quota_text)


@click.command()
@click.argument("switch", type=click.Choice(["on", "off"], case_sensitive=False), required=False)
@click.option("--versions", type=click.IntRange(1, 10_000_000), help="Max changes; at first 1,000,000.")
@click.option(
    "--age",
    type=RetentionLimit(Seconds(1, allow_inf=True, destructive=True)),
    metavar="TIME",
    help="Max age, or `inf`; at first 7d.",
)
@click.option("--bytes", "size", type=RetentionLimit(_SIZE), help="Max size; at first 512MiB.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.pass_obj
def retention(
    raftlog: Invocation,
    switch: str | None,
    versions: int | None,
    age: float | None,
    size: int | None,
    yes: bool,
) -> None:
    """Print or set how much of its past each shard keeps. Any limit implies `on`, and `off` drops all past versions."""
    changes: dict[str, int | None] = {
        name: value for name, value in (("versions", versions), ("bytes", size)) if value
    }
    if age is not None:
        if MAX_TTL < age * 1000 < math.inf:
            raise click.UsageError("--age may be up to 10 years, or `inf`")
        changes["age"] = milliseconds(age) if math.isfinite(age) else None
    if switch == "off" and changes:
        raise click.UsageError("`off` takes no limits")
    with raftlog.connect(KeyValue) as client:
        if switch == "off":
            if not yes:
                click.confirm("Drop all past versions?", abort=True, err=True)
            client.call_all_shards(KeyValue.keep_history, None)
        elif switch or changes:
            for shard in client.shards(KeyValue):
                kept = shard.call_all_shards(KeyValue.store_usage)[0].history
                limits = msgspec.structs.replace(HistoryLimits() if kept is None else kept.limits, **changes)
                if limits.age is not None:
                    limits = msgspec.structs.replace(limits, age=timedelta(milliseconds=limits.age))
                shard.call_all_shards(KeyValue.keep_history, limits)
        _report(raftlog, client, _history_text)


def _report(raftlog: Invocation, client: BlockingClient, describe: Callable[[Usage], str]) -> None:
    usages = client.call_all_shards(KeyValue.store_usage)
    lines = (f"shard {number}: " * (len(usages) > 1) + describe(usage) for number, usage in enumerate(usages))
    raftlog.answer({"shards": list(map(_as_json, usages))}, "\n".join(lines))


def _as_json(value: object) -> object:
    if not isinstance(value, msgspec.Struct):
        return value
    return {name: _as_json(field) for name, field in msgspec.structs.asdict(value).items()}


def _quota_text(usage: Usage) -> str:
    limit = "no quota" if usage.quota is None else f"quota {format_size(usage.quota)}"
    return f"{keys_text(usage.keys)}, {format_size(usage.bytes)}, {limit}"


def _history_text(usage: Usage) -> str:
    if (kept := usage.history) is None:
        return "no past versions are kept"
    age = "" if kept.limits.age is None else f", for {format_duration(kept.limits.age / 1000)}"
    return (
        f"keeps {kept.versions:,} of {kept.limits.versions:,} changes, {format_size(kept.bytes)} of "
        f"{format_size(kept.limits.bytes)}{age}; the oldest version is {kept.oldest}, "
        f"from {time_text(kept.oldest_time)}"
    )
