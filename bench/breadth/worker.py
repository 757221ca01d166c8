"""The process that runs one section with one checkout: `python -m bench.breadth.worker CHECKOUT SECTION SIZE`.

The worker prints `ready LABEL` before a measurement and `done` after it, and each time waits for a line of input. It
prints `series JSON` for each figure, and `finished` at the end. The section's files go to the working directory.
"""

import asyncio
import importlib
import pathlib
import sys

import msgspec

from bench.breadth.meter import Meter, Size


def main(checkout: str, name: str, size: str) -> None:
    # This process and the nodes import the state machines that a section writes.
    sys.path.insert(0, str(home := pathlib.Path.cwd()))
    if not (found := importlib.import_module("raftlog").__file__ or "").startswith(f"{checkout}/raftlog/"):
        sys.exit(f"raftlog was imported from {found} instead of {checkout}")
    section = importlib.import_module(f"bench.breadth.sections.{name}")
    run = getattr(section, "RUN", asyncio.run)
    run(section.measure(Meter(home, msgspec.json.decode(size, type=Size))))
    print("finished", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
