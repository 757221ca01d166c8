"""`python -m bench.large_table`: what routine operations cost on three nodes with a large table."""

import asyncio
import os
import pathlib
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from statistics import median
from typing import Final

import click
import msgspec
import psutil
import uvloop

from bench.deployments import HERE, PATIENCE, is_ready
from bench.harness.cluster import wait_for_status
from bench.harness.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.harness.processes import family_use
from bench.harness.writers import Writers
from bench.table_store import Store
from raftlog import Client
from raftlog.admin import Operator
from raftlog.admin.members import Members
from raftlog.admin.snapshots import take_snapshot
from raftlog.core.ids import META_GROUP
from raftlog.shards.admin.splits import split_machine

_PAGE: Final = 20_000
_ROW_BYTES: Final = 121
"""The bytes of a key and its row, as `raftlog status` counts them."""
_BATCH: Final = 500
_BUSY_RATE: Final = 2000
"""The further writes a second in the step `busy`."""
STEPS: Final = (
    "calls",
    "snapshot",
    "restart",
    "disk",
    "deployment",
    "cold",
    "busy",
    "field",
    "rename",
    "index",
    "wipe",
    "split",
)


class Result(msgspec.Struct):
    """The measured figures by name. Each has a value for this checkout, and one for `--against` if given."""

    figures: dict[str, list[float]] = {}
    verified_rows: int = 0


class Cluster(Store):
    """Three nodes with a table. Each step returns its figures."""

    def __init__(self, directory: pathlib.Path, checkout: pathlib.Path, container: str, rounds: int) -> None:
        super().__init__(directory, container, 3, checkout)
        self.entries = self.verified_rows = 0
        self._directory = directory
        self._rounds = rounds
        self._is_cold = False

    async def calls(self) -> dict[str, float]:
        return {
            "a lone call, ms": median([await self.time_lone_calls(self.entries) for _ in range(5)]),
            "a batched update, processor µs": await self.time_batches(self.entries),
        }

    async def snapshot(self) -> dict[str, float]:
        address = await self._follower()
        async with Operator() as operator:
            await take_snapshot(operator, address, META_GROUP, stall_timeout=PATIENCE)
            before = self._written(address)
            await self._update(100)
            await asyncio.sleep(0.5)
            await take_snapshot(operator, address, META_GROUP, stall_timeout=PATIENCE)
        return {"written by 100 updates and a snapshot, MB": (self._written(address) - before) / 1e6}

    async def restart_after_updates(self) -> dict[str, float]:
        await self._update(min(60_000, self.entries))
        processor, seconds = await self._restart_follower()
        return {"a restart after 60,000 updates, processor s": processor, "that restart, s": seconds}

    async def deployment(self) -> dict[str, float]:
        return await self._deploy_and_restart("")

    async def cold(self) -> dict[str, float]:
        """Drop the nodes' files from the operating system's cache before each start."""
        self._is_cold = True
        figures = await self._deploy_and_restart(" with a cold cache")
        self._is_cold = False
        return figures

    async def busy(self) -> dict[str, float]:
        async with asyncio.TaskGroup() as tasks:
            load = tasks.create_task(self._load())
            figures = await self._deploy_and_restart(f" under {_BUSY_RATE:,} writes a second")
            load.cancel()
        return figures

    async def field(self) -> dict[str, float]:
        self.fields += f"    added_{self.entries}: int = 0\n"
        return {"longest wait in a deployment that adds a field, s": await self._deploy()}

    async def rename(self) -> dict[str, float]:
        """Rename a field, and go back, so that the later steps have the usual rows."""
        plain, self.note = self.note, 'remark: Annotated[str, raftlog.RenamedFrom("note")]'
        figures = {
            "longest wait in a deployment that renames a field, s": await self._deploy(),
            "a batched update with that field, processor µs": await self.time_batches(self.entries),
        }
        self.note = plain
        return figures | {"longest wait in going back from that rename, s": await self._deploy()}

    async def index(self) -> dict[str, float]:
        self.indexes = '    by_owner = raftlog.Index[str, str, Row]("rows", "owner")'
        figures = {"longest wait in a deployment that adds an index, s": await self._deploy()}
        self.indexes = ""
        return figures | {"longest wait in a deployment that removes that index, s": await self._deploy()}

    async def disk(self) -> dict[str, float]:
        files = {status.st_ino: status.st_blocks * 512 for status in map(os.stat, self._files("n1"))}
        return {"disk use, times the rows": sum(files.values()) / (self.entries * _ROW_BYTES)}

    async def wipe(self) -> dict[str, float]:
        """Replace a node, and read every row from the new one."""
        began = time.monotonic()
        await asyncio.to_thread(self.nodes.wipe, address := await self._follower())
        async with Operator() as operator, Client([address], follow=False, deadline=PATIENCE) as client:
            await wait_for_status(operator, address, is_ready, PATIENCE)
            seconds = time.monotonic() - began
            for first in range(0, self.entries, _PAGE):
                numbers = range(first, min(first + _PAGE, self.entries))
                if await client.call(self.machine.amounts, first, _PAGE) != [
                    self.amounts[each] for each in numbers
                ]:
                    raise click.ClickException(
                        f"the rows from {first} on differ from the acknowledged writes"
                    )
                self.verified_rows += len(numbers)
        return {"replacing a node, s": seconds}

    async def split(self) -> dict[str, float]:
        async with Client(self.nodes.addresses, deadline=PATIENCE) as client, Operator() as operator:

            async def write(_: int) -> None:
                await client.call(self.machine.touch, f"row-{self.rng.randrange(self.entries):010}")
                await asyncio.sleep(0.01)

            async with Writers(write, 1) as writers:
                members = Members(operator, self.nodes.addresses)
                await split_machine(members, "rows", 2, timeout=PATIENCE, patience=PATIENCE)
                await asyncio.sleep(1)
        return {"longest wait in a split, s": writers.latencies(0)[-1]}

    async def _deploy_and_restart(self, condition: str) -> dict[str, float]:
        waits = [await self._deploy() for _ in range(self._rounds)]
        restarts = [(await self._restart_follower())[1] for _ in range(self._rounds)]
        return {
            f"longest wait in a deployment{condition}, s": median(waits),
            f"a restart{condition}, s": median(restarts),
        }

    async def _restart_follower(self) -> tuple[float, float]:
        """Kill a follower, and return the processor time and the time from its start to its first write."""
        self.nodes.kill_node(address := await self._follower())
        self._drop_cache()
        began = time.monotonic()
        self.nodes.restart(address)
        async with Operator() as operator, Client([address], follow=False, deadline=PATIENCE) as client:
            await wait_for_status(operator, address, is_ready, PATIENCE)
            await client.call(self.machine.touch, f"row-{0:010}")
        return family_use(self.nodes.pid_of(address))[0], time.monotonic() - began

    async def _deploy(self) -> float:
        wait = await self.restart(self.entries, changes_code=True)
        click.echo("\n".join([*wait.timeline, f"{wait.seconds:6.3f} the write returns"]), err=True)
        return wait.seconds

    def _writer(self, client: Client, entries: int) -> Callable[[int], Awaitable[object]]:
        return lambda _: client.call(self.machine.touch, f"row-{self.rng.randrange(entries):010}")

    async def _restart_node(self, operator: Operator, address: str) -> list[str]:
        self._drop_cache()
        return await super()._restart_node(operator, address)

    async def _load(self) -> None:
        """Change `_BUSY_RATE` rows a second, until cancelled."""
        async with Client(self.nodes.addresses, deadline=PATIENCE) as client:
            while True:
                keys = [(f"row-{self.rng.randrange(self.entries):010}",) for _ in range(_BUSY_RATE // 20)]
                await asyncio.gather(client.call_many(self.machine.touch, keys), asyncio.sleep(0.05))

    async def _update(self, count: int) -> None:
        async with Client(self.nodes.addresses, deadline=PATIENCE) as client:
            for first in range(0, count, _BATCH):
                numbers = self.rng.choices(range(self.entries), k=min(_BATCH, count - first))
                await client.call_many(self.machine.pay, [(number,) for number in numbers])
                self.amounts.update(numbers)

    async def _follower(self) -> str:
        async with Operator() as operator:
            statuses = {address: await operator.status(address) for address in self.nodes.addresses}
        return next(address for address, node in statuses.items() if node.groups[0].leader != node.node_id)

    def _written(self, address: str) -> int:
        return psutil.Process(self.nodes.pid_of(address)).io_counters().write_chars

    def _files(self, node: str) -> list[pathlib.Path]:
        return [path for path in self._directory.glob(f"{node}/**/*") if path.is_file()]

    def _drop_cache(self) -> None:
        """Let the operating system forget the nodes' files, apart from pages that are not on disk yet."""
        for path in self._files("n*") if self._is_cold else ():
            with suppress(OSError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


async def measure(
    clusters: Sequence[Cluster], entries: int, steps: Sequence[str], bar: ProgressBar
) -> Result:
    """Take each step on one cluster directly after the other. Raises `ClickException` if a write is lost or doubled."""
    result, watchers = Result(), [asyncio.create_task(cluster.watch_memory()) for cluster in clusters]
    bar.begin("filling", len(steps) + 1)
    for cluster in clusters:
        await cluster.fill(entries)
        cluster.entries = entries
    for step in steps:
        bar.advance(step)
        for cluster in clusters:
            figures = await getattr(cluster, "restart_after_updates" if step == "restart" else step)()
            click.echo(msgspec.json.encode(figures), err=True)  # a later step may fail
            for name, value in figures.items():
                result.figures.setdefault(name, []).append(value)
    for watcher in watchers:
        watcher.cancel()
    result.figures["a node's peak memory, MiB"] = [cluster.pop_peak() for cluster in clusters]
    result.verified_rows = clusters[0].verified_rows
    return result


@command()
@click.option("--entries", type=click.IntRange(10), default=1_000_000, show_default=True)
@click.option(
    "--against",
    type=click.Path(exists=True, file_okay=False, path_type=pathlib.Path),
    help="Run the same on the nodes of this checkout, and show ratios.",
)
@click.option("--only", type=click.Choice(STEPS), multiple=True, help="Take only these steps.")
@click.option("--dict", "is_dict", is_flag=True, help="Keep the rows in a dict. The step wipe needs a table.")
@click.option(
    "--rounds",
    type=click.IntRange(1),
    default=1,
    help="Report the median of so many deployments and restarts.",
)
@directory_option
@json_option
def main(
    *,
    entries: int,
    against: pathlib.Path | None,
    only: tuple[str, ...],
    is_dict: bool,
    rounds: int,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Fill a Table on three nodes, and measure calls, a snapshot, a restart, deployments, a new node and a split.

    Ten million entries need about 15 GB of disk. The nodes inherit a limit of memory, such as `ulimit -d 524288`.
    """
    checkouts, steps = [HERE, *filter(None, [against])], [step for step in STEPS if step in (only or STEPS)]
    if against and not only:  # the other checkout may lack `RenamedFrom`
        steps.remove("rename")
    if (against or is_dict) and not only:  # the other checkout may lack `Index`, and a dict has none
        steps.remove("index")
    with ProgressBar() as bar, ExitStack() as stack:
        clusters = [
            Cluster(
                stack.enter_context(scratch_directory(place)),
                each,
                "dict" if is_dict else "Table",
                rounds,
            )
            for each in checkouts
        ]
        for cluster in clusters:
            stack.enter_context(cluster.nodes)
        result = uvloop.run(measure(clusters, entries, steps, bar))
    shown = table(f"{entries:,} rows", [""], ["here", "there", "ratio"] if against else ["here"])
    for name, values in result.figures.items():
        ratio = [values[0] / values[1]] if against else []
        shown.add_row(name, *(f"{value:,.2f}" for value in (*values, *ratio)))
    print_result(result, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
