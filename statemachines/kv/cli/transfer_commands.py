"""The commands `raftlog kv export` and `raftlog kv import`. They import their tools late, as every `kv` loads them."""

import math
import os
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, BinaryIO, cast

import click

from raftlog import Client, Invocation
from raftlog.extend import Seconds, printable, sync_file
from statemachines.cli_arguments import KEY, TextCommand, milliseconds
from statemachines.kv import MAX_TTL, KeyValue
from statemachines.kv.cli.export_file import BadFile, FileReader, Record, consul_lines, own_lines
from statemachines.kv.cli.output import keys_text, progress_bar


@click.command(cls=TextCommand)
@click.argument("prefix", type=KEY, default="")
@click.option(
    "-o",
    "--output",
    type=click.Path(dir_okay=False, allow_dash=True),
    default="-",
    help="Replace this file atomically, readable only by you; compress it if it ends with .gz.",
)
@click.option(
    "--format",
    "format_",
    type=click.Choice(["raftlog", "consul"]),
    default="raftlog",
    help="`consul` is for `consul kv import`, and has no TTLs.",
)
@click.option(
    "--drop-ttls", is_flag=True, help="With --format consul: export expiring keys as permanent keys."
)
@click.pass_obj
def export(raftlog: Invocation, prefix: str, output: str, format_: str, drop_ttls: bool) -> None:
    """Print the keys that start with PREFIX as JSON Lines, as they were at one instant, with their remaining TTLs.

    Other clients may write meanwhile. Each shard has its own instant. The keys pass through a file in TMPDIR.

    To move to a store with any other number of shards, stop all writers, export, and import into the new store. Keys
    get new versions, and watches must start over. Then switch all clients, and any roles that name the store, to the
    new name. To keep the name instead, stop the readers too, and remove and add the store between export and import;
    the file is the only copy meanwhile. A cluster's first state machine cannot be removed.
    """
    from tempfile import TemporaryFile

    from statemachines.kv.cli.transfer import ExportFailed, StoreExport

    if raftlog.json and output == "-":
        raise click.UsageError("--json prints a summary, so name a file for the keys with --output")
    is_own = format_ == "raftlog"
    if drop_ttls and is_own:
        raise click.UsageError("--drop-ttls needs --format consul")
    counts = Counter[str]()
    with TemporaryFile() as scratch, _output(raftlog, output) as file, progress_bar() as bar:
        state = StoreExport(prefix, scratch)
        with raftlog.connect(KeyValue) as client:
            total = client.call(KeyValue.count, prefix)
            task = bar.add_task("reading", total=total)

            async def read(client: Client) -> AsyncIterator[None]:
                await state.read(client, lambda keys: bar.update(task, completed=keys))
                yield

            try:
                list(client.follow(read))
            except ExportFailed as error:
                raise raftlog.refuse(f"{error}; nothing was written") from error
        if not (is_own or drop_ttls) and (expiring := next(filter(_may_expire, state.records()), None)):
            raise raftlog.refuse(
                f"Consul's format has no TTLs, so keys such as {expiring.key[:100]!r} would never expire: "
                "--drop-ttls exports them as permanent keys; nothing was written"
            )

        def records() -> Iterator[Record]:
            for record in bar.track(state.records(), total, description="writing"):
                counts["keys"] += 1
                counts["expiring"] += _may_expire(record)
                counts["unknown"] += record.expiry_unknown
                yield record

        if file.isatty():
            bar.stop()  # the bar would overwrite the keys
        file.writelines(
            own_lines(records(), prefix, str(state.position)) if is_own else consul_lines(records())
        )
    warnings = []
    if is_own and counts["unknown"]:
        warnings.append(
            f"keys that changed too fast to read their expiry: {counts['unknown']:,}; "
            "`import` will need --lease-ttl or --skip-leased"
        )
    if not is_own and counts["expiring"]:
        warnings.append(f"keys that lose their TTL or lease in Consul's format: {counts['expiring']:,}")
    _warn(warnings)
    if output != "-":
        summary = {"file": printable(output), "keys": counts["keys"], "position": str(state.position)}
        raftlog.answer({**summary, "warnings": warnings}, f"exported {keys_text(counts['keys'])}")


@click.command("import", cls=TextCommand)
@click.argument("file", type=click.File("rb"))
@click.option(
    "--lease-ttl",
    type=Seconds(0.001, allow_inf=True, destructive=True),
    metavar="TIME",
    help="Import the keys that had a lease or session, with this TTL; `inf` makes them permanent.",
)
@click.option("--skip-leased", is_flag=True, help="Skip the keys that had a lease or session.")
@click.option(
    "--drop-flags", is_flag=True, help="Import the keys that have Consul's flags, without the flags."
)
@click.option("--skip-invalid", is_flag=True, help="Skip the keys that the store cannot hold.")
@click.option(
    "--base64/--plain",
    "is_base64",
    default=None,
    help='How the values of a list like [{"key": ..., "value": ...}] are written. Exports need neither flag.',
)
@click.option("--dry-run", is_flag=True, help="Only validate the file.")
@click.pass_obj
def import_(
    raftlog: Invocation,
    file: BinaryIO,
    lease_ttl: float | None,
    skip_leased: bool,
    drop_flags: bool,
    skip_invalid: bool,
    dry_run: bool,
    is_base64: bool | None = None,
) -> None:
    """Write the keys of FILE, overwriting existing keys and keeping all others. `-` is standard input.

    FILE is the output of `raftlog kv export`, `etcdctl get --prefix -w json` or `consul kv export`, in UTF-8 or UTF-16,
    and may be gzipped. It may have up to 20 million keys and 8 GiB, which pass through a file in TMPDIR.

    The whole file is validated before the first write. Keys are then written in batches, so readers see them arrive.
    If the import is interrupted, run it again.

    Keys get new versions, and TTLs count from the import. Revisions, history, leases, sessions, locks, and Consul's
    flags, namespaces and partitions are not carried over. A key that is not UTF-8, has more than 1,024 bytes, or
    exceeds 1 MiB together with its value rejects the file. So does a key with flags, unless you pass --drop-flags,
    and a key with a lease, a session or an unknown expiry, unless you pass --lease-ttl or --skip-leased.
    """
    import shutil
    from tempfile import TemporaryFile

    from statemachines.kv.cli.transfer import FLAGS, INVALID, LEASED, WARNINGS, Import

    if skip_leased and lease_ttl is not None:
        raise click.UsageError("give --lease-ttl or --skip-leased, not both")
    if lease_ttl is not None and math.isfinite(lease_ttl):
        lease_ttl = milliseconds(lease_ttl)
        if lease_ttl > MAX_TTL:
            raise click.UsageError("--lease-ttl may be up to 10 years, or `inf`")
    with ExitStack() as stack:
        client = None if dry_run else stack.enter_context(raftlog.connect(KeyValue))
        name = getattr(file, "name", "<stdin>")
        with progress_bar() as bar:
            if not file.seekable():
                task = bar.add_task("receiving", total=None)
                pipe, file = file, stack.enter_context(TemporaryFile())
                shutil.copyfileobj(pipe, file)
                bar.remove_task(task)
            reader = FileReader(
                bar.wrap_file(file, file.seek(0, os.SEEK_END), description="checking"), is_base64=is_base64
            )
            try:
                keys = Import(reader, stack.enter_context(TemporaryFile()), lease_ttl=lease_ttl)
            except BadFile as error:
                raise raftlog.refuse(f"{name}: {error}; nothing was changed") from error
        invalid, leased, flagged = map(keys.describe, (INVALID, LEASED, FLAGS))
        losses = (
            (invalid, skip_invalid, "--skip-invalid imports the other keys"),
            (leased, skip_leased, "--lease-ttl imports them with a TTL, and --skip-leased skips them"),
            (flagged, drop_flags, "--drop-flags imports their values"),
        )
        if problems := [
            f"{'; '.join(found)}; {advice}"
            for found, is_accepted, advice in losses
            if found and not is_accepted
        ]:
            raise raftlog.refuse(
                f"{name}: the store cannot hold {'; nor '.join(problems)}; nothing was changed"
            )
        warnings = [
            *(f"skipped {text}" for text in (*invalid, *leased)),
            *(f"kept only the values of {text}" for text in flagged),
            *keys.describe(WARNINGS),
        ]
        _warn(warnings)
        if client is not None:
            try:
                with progress_bar() as bar:
                    task = bar.add_task("writing", total=keys.keys)
                    keys.write(client, lambda written: bar.update(task, completed=written))
            except BaseException:
                progress = f"{keys.written:,} of {keys_text(keys.keys)} are confirmed"
                click.echo(f"{progress}; you can safely run the same import again", err=True)
                raise
    summary = {"format": reader.format, "keys": keys.keys, "bytes": keys.bytes, "dry_run": dry_run}
    raftlog.answer(
        {**summary, "counts": keys.counts, "warnings": warnings},
        f"{'would import' if dry_run else 'imported'} {keys_text(keys.keys)}",
    )


@contextmanager
def _output(raftlog: Invocation, name: str) -> Iterator[BinaryIO]:
    """Open the target of an export. A regular file is replaced only if the block succeeds."""
    import gzip
    from tempfile import NamedTemporaryFile

    if name == "-":
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    path = Path(name).expanduser()
    if path.exists() and not path.is_file():  # a pipe or a device
        with path.open("wb") as device:
            yield device
        return
    path = path.resolve()
    if not path.parent.is_dir():
        raise raftlog.refuse(f"there is no directory {path.parent}; nothing was written")
    with (
        raftlog.clean_up_on_sigterm(),
        NamedTemporaryFile(dir=path.parent, prefix=".raftlog-export-", delete=False) as temporary,
    ):
        try:
            file: Any = temporary.file
            if name.endswith(".gz"):
                with gzip.GzipFile("", "wb", 6, file) as compressed:
                    yield cast(BinaryIO, compressed)
            else:
                yield file
            file.flush()
            sync_file(file.fileno())
            Path(temporary.name).replace(path)
        except OSError as error:
            raise raftlog.refuse(
                f"{error.strerror}, in {path.parent} or TMPDIR; {name} is unchanged"
            ) from error
        finally:
            Path(temporary.name).unlink(missing_ok=True)


def _may_expire(record: Record) -> bool:
    return record.ttl is not None or record.leased or record.expiry_unknown


def _warn(warnings: list[str]) -> None:
    for warning in warnings:
        click.echo(f"warning: {printable(warning)}", err=True)
