"""`python -m bench.crowd`: connect more clients to a node than its open-file limit allows, and count the outcomes."""

import asyncio
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import AsyncExitStack, ExitStack

import click

from bench.processes import Child, python
from raftlog.client import Client, Ok
from raftlog.client.cluster_file import reserve_ports
from statemachines.kv import KeyValue

CONNECTING_AT_ONCE = 12
"""Max clients per worker process that connect concurrently."""
DEADLINE = 1.5
_CONNECT_TIMEOUT = 3_600.0
_REASON = re.compile(r"\((?:no connection to \S+: )?(?P<reason>.*)\)")


async def _connect(address: str, clients: int) -> None:
    """Connect clients, print their outcomes as JSON, and keep them open until standard input closes."""
    outcomes, turn = Counter[str](), asyncio.Semaphore(CONNECTING_AT_ONCE)
    async with AsyncExitStack() as stack:

        async def one() -> None:
            async with turn:
                client = await stack.enter_async_context(Client([address], deadline=DEADLINE))
                outcome = await client.outcome(KeyValue.get, "key")
            if isinstance(outcome, Ok):
                outcomes["served"] += 1
            else:
                match = _REASON.search(str(outcome))
                outcomes[match["reason"] if match else str(outcome)] += 1

        async with asyncio.TaskGroup() as tasks:
            for _ in range(clients):
                tasks.create_task(one())
        print(json.dumps(outcomes), flush=True)
        await asyncio.to_thread(sys.stdin.read)


def _measure(files: int, clients: int, processes: int, folder: pathlib.Path) -> Counter[str]:
    address = f"127.0.0.1:{reserve_ports(1)[0]}"
    raftlog = [sys.executable, "-m", "raftlog"]
    serve = ["serve", "--data-dir", str(folder / "node"), "--listen", address, "--parent-fd", "0"]
    limited = ["bash", "-c", f'ulimit -n {files}; exec "$@"', "node", *raftlog, *serve]
    outcomes = Counter[str]()
    with ExitStack() as stack:
        stack.enter_context(Child("node", limited, folder / "node.log"))
        subprocess.run([*raftlog, "init", address, "--wait", "30"], check=True, capture_output=True)
        worker = python("bench.crowd", "--worker", address, "--clients", str(clients // processes))
        crowd = [
            stack.enter_context(Child(f"clients {n}", worker, folder / f"{n}.log")) for n in range(processes)
        ]
        for client in crowd:
            outcomes.update(json.loads(client.read_line(_CONNECT_TIMEOUT)))
    return outcomes


@click.command()
@click.option("--files", default=1_024, show_default=True, help="The node's limit of open files.")
@click.option("--clients", default=5_000, show_default=True)
@click.option("--processes", default=4, show_default=True, help="Number of client processes.")
@click.option("--worker", hidden=True)
def main(files: int, clients: int, processes: int, worker: str | None) -> None:
    """Print how many clients were served, and how often each error occurred."""
    if worker is not None:
        asyncio.run(_connect(worker, clients))
        return
    begun = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="bench-") as folder:
        outcomes = _measure(files, clients, processes, pathlib.Path(folder))
    for reason, count in outcomes.most_common():
        click.echo(f"{count:6,}  {reason}")
    click.echo(f"in {time.monotonic() - begun:.0f} s")


if __name__ == "__main__":
    main()
