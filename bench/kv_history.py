"""Measures the time and memory of a store's past versions, in one process. Both should be constant per version."""

import time
from concurrent.futures import ProcessPoolExecutor
from itertools import pairwise, product

import click
import msgspec

from bench.command import command, json_option, print_result, table
from raftlog import Context
from raftlog.util.process.process_limits import memory_use
from statemachines.kv import HistoryLimits, KeyValue


class Figures(msgspec.Struct):
    """The resident bytes and the microseconds of processor time for each version."""

    keys: int
    versions: int
    bytes: float
    put: float
    put_and_drop: float
    read: float
    snapshot: float
    restore: float


def measure(keys: int, versions: int) -> Figures:
    """Fill a history with values of 100 bytes, replace it once, read all changes, and copy the store."""
    store, context, times = KeyValue(), Context(), list[float]()

    def write(count: int) -> None:
        for number in range(count):
            store.put(context, f"bench/{number % keys:010}", b"%0100d" % number)
            context.emitted.clear()
        times.append(time.process_time())

    write(keys)
    store.keep_history(context, HistoryLimits(versions, None, 1 << 40))
    before = memory_use().used
    write(versions)
    write(versions)
    size = memory_use().used - before
    kept = store.store_usage().history
    assert kept is not None
    page = store.changes_since("", kept.oldest)
    while page.has_more:
        page = store.changes_since("", page.version, after=page.after)
    times.append(time.process_time())
    chunks = list(store.write(store.capture()))
    times.append(time.process_time())
    KeyValue().restore(chunks, 1)
    times.append(time.process_time())
    return Figures(
        keys, versions, size / versions, *((end - start) * 1e6 / versions for start, end in pairwise(times))
    )


@command()
@click.option(
    "--versions", type=click.IntRange(100), default=1_000_000, show_default=True, help="The larger size."
)
@json_option
def main(versions: int, wants_json: bool) -> None:
    """Measure a tenth of the versions and then all, of one key, and of one key for every ten versions."""
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as pool:
        cases = product((True, False), (versions // 10, versions))
        rows = [
            pool.submit(measure, 1 if is_single else size // 10, size).result() for is_single, size in cases
        ]
    result = table("Bytes and microseconds per version", [], list(Figures.__struct_fields__))
    for keys, size, *figures in map(msgspec.structs.astuple, rows):
        result.add_row(f"{keys:,}", f"{size:,}", *(f"{figure:.1f}" for figure in figures))
    print_result(rows, [result], wants_json=wants_json)


if __name__ == "__main__":
    main()
