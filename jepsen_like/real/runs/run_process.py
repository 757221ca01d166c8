"""The entry point of a single run: `python -m jepsen_like.real.runs.run_process FOLDER TRIAL`.

TRIAL is a `Trial` in JSON. Each run has its own process, because runs that shared an event loop would delay each
other. Progress goes to standard output, and startup errors go to standard error. When standard input closes, the
process stops its nodes and exits.
"""

import asyncio
import fcntl
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from jepsen_like.real.containers.cluster import Containers
from jepsen_like.real.network.namespace import NoNamespaces
from jepsen_like.real.nodes.system import RAFTLOG, RaftlogOverHttp
from jepsen_like.real.runs.run import run
from jepsen_like.real.system import HostFailed
from jepsen_like.real.trial import Trial
from jepsen_like.workloads.registry import OVER_HTTP, WORKLOADS
from raftlog.util.files.stray_files import list_folder

TRIAL = "trial.json"
"""The file that holds a run's options. The file is written first, and stays locked until the run ends."""


class DirectoryInUse(Exception):
    """A run's directory is in use or holds unrelated files."""


@contextmanager
def locked_folder(folder: Path, trial: Trial) -> Iterator[None]:
    """Lock a directory for a run, first deleting what an interrupted run of the same trial left there.

    Raises:
        DirectoryInUse: the directory holds other files, or another process is running the same trial there.
    """
    encoded = msgspec.json.encode(trial)
    path = folder / TRIAL
    if list_folder(folder):
        if not path.exists() or path.read_bytes() != encoded:
            raise DirectoryInUse(
                f"{folder} holds another run, or a part of one: remove it, or give another --dir"
            )
        with path.open("rb") as old:
            _lock(old.fileno(), folder)
            shutil.rmtree(folder)
    folder.mkdir(parents=True, exist_ok=True)
    with path.open("ab") as file:
        _lock(file.fileno(), folder)
        file.truncate(0)
        file.write(encoded)
        file.flush()
        yield


def _lock(descriptor: int, folder: Path) -> None:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise DirectoryInUse(f"{folder} is in use by another process that runs the same trial") from None


async def _run(folder: Path, trial: Trial) -> None:
    """Run the trial, and cancel the run if standard input closes."""
    local = RaftlogOverHttp() if trial.workload in OVER_HTTP else RAFTLOG
    system = Containers(Path(trial.compose)) if trial.compose else local
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    running = asyncio.current_task()
    assert running is not None, "asyncio.run runs this coroutine as a task"
    reading = asyncio.create_task(reader.read(), name="input")
    reading.add_done_callback(lambda ended: ended.cancelled() or running.cancel())
    try:
        await run(trial, WORKLOADS[trial.workload](), folder, _report_progress, system=system)
    finally:
        reading.cancel()


def _report_progress(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def main() -> None:
    """Run the trial given on the command line."""
    folder, trial = Path(sys.argv[1]), msgspec.json.decode(sys.argv[2], type=Trial)
    try:
        with locked_folder(folder, trial), suppress(asyncio.CancelledError, KeyboardInterrupt):
            asyncio.run(_run(folder, trial))
    except (HostFailed, NoNamespaces, DirectoryInUse) as problem:
        sys.exit(str(problem))


if __name__ == "__main__":
    main()
