"""The load generator: a process that runs a plan's workloads on one system and prints the measurements.

The process prints three lines per workload: `opened` when the measurement starts, `closed` when it stops, and
`measured MEASURE` with the result as JSON. Load generators in other languages use the same plan and protocol.
"""

import pathlib
import sys

import msgspec

from bench.harness.processes import run_tuned
from bench.harness.profiled import profiled
from bench.harness.raftlog_target import RaftlogTarget
from bench.harness.workload import Span, Target, Window, Workload, run
from bench.peers.wire_client import WireClient
from bench.peers.yardstick.client import YardstickClient
from raftlog import TlsFiles


class Plan(msgspec.Struct, frozen=True):
    """The instructions for the load generator."""

    system: str
    addresses: tuple[str, ...]
    workloads: tuple[Workload, ...]
    span: Span
    home: str
    """A directory for the load generator's files, which does not exist yet."""
    profile: str | None = None
    """A file for a profile of the load generator itself."""
    tls: tuple[str, ...] = ()
    """The files of the authority, the certificate and the key, or none for plain connections."""


class PrintingWindow(Window):
    """A window that prints when it opens and closes."""

    def open(self) -> None:
        print("opened", flush=True)
        super().open()

    def close(self) -> None:
        super().close()
        print("closed", flush=True)


async def connect(plan: Plan) -> Target:
    """Connect to the plan's system, complete one write, and return the client.

    Raises:
        ValueError: the plan names an unknown system.
    """
    match plan.system:
        case "yardstick":
            target: Target = YardstickClient(plan.addresses[0])
        case "raftlog" | "direct":
            ca, cert, key = map(pathlib.Path, plan.tls) if plan.tls else (None, None, None)
            client = RaftlogTarget(plan.addresses, tls=TlsFiles(ca, cert, key) if ca else None)
            await client.open()
            target = client
        case "embedded":
            from bench.peers.embedded import EmbeddedTarget  # other clients load no node

            target = embedded = EmbeddedTarget(plan.addresses, pathlib.Path(plan.home))
            await embedded.open()
        case "wire":
            target = WireClient(plan.addresses[0])
        case "pysyncobj":
            from bench.peers.syncobj_node import (
                SyncObjLoad,  # the library is installed by whoever compares it
            )

            target = await SyncObjLoad.leading(plan.addresses, pathlib.Path(plan.home))
        case _:
            raise ValueError(f"there is no system '{plan.system}' to measure")
    await target.put("bench/first", b"")
    return target


async def perform(plan: Plan) -> None:
    """Run all workloads of the plan, and print their measurements."""
    target = await connect(plan)
    try:
        for workload in plan.workloads:
            measure = await run(workload, target, plan.span, PrintingWindow())
            print("measured", msgspec.json.encode(measure).decode(), flush=True)
    finally:
        await target.close()


def main() -> None:
    """Run `python -m bench.peers.load PLAN`, where PLAN is a `Plan` as JSON."""
    plan = msgspec.json.decode(sys.argv[1], type=Plan)
    if plan.profile is None:
        run_tuned(perform(plan))
        return
    with profiled(plan.profile):
        run_tuned(perform(plan))


if __name__ == "__main__":
    main()
