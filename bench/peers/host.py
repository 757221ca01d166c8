"""Describes the host on which a benchmark runs: processors, memory, disk and file system."""

import importlib.metadata
import os
import pathlib
import platform

import msgspec

from bench.harness.workload import percentile
from bench.peers.floor import sync_times

VOLATILE = ("tmpfs", "ramfs")
"""In-memory file systems. Syncs are free there, so results mean little."""


class HostInfo(msgspec.Struct, frozen=True):
    """The properties of the host that affect benchmark results."""

    processor: str
    cores: int
    """Number of cores that this process may use."""
    memory_gib: float
    system: str
    python: str
    packages: dict[str, str]
    directory: str
    filesystem: str
    fdatasync_p50_us: float
    """The time to write and sync 4 KiB in a preallocated file."""


def describe_host(directory: pathlib.Path) -> HostInfo:
    """Describe this host, including a short measurement of sync latency in `directory`."""
    syncs = sorted(sync_times(directory / "machine", 200, "fill"))
    return HostInfo(
        processor=_processor(),
        cores=len(os.sched_getaffinity(0)),
        memory_gib=os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / (1 << 30),
        system=f"{platform.system()} {platform.release()}",
        python=platform.python_version(),
        packages={name: importlib.metadata.version(name) for name in ("grpcio", "msgspec", "uvloop")},
        directory=str(directory.parent),
        filesystem=filesystem_of(directory),
        fdatasync_p50_us=percentile(syncs, 50) * 1e6,
    )


def filesystem_of(directory: pathlib.Path) -> str:
    """Return the type of the file system that holds `directory`."""
    device = directory.stat().st_dev
    wanted = f"{os.major(device)}:{os.minor(device)}"
    for line in pathlib.Path("/proc/self/mountinfo").read_text().splitlines():
        fields, _, rest = line.partition(" - ")
        if fields.split()[2] == wanted:
            return rest.split()[0]
    return "unknown"


def _processor() -> str:
    for line in pathlib.Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()
