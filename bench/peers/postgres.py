"""Runs PostgreSQL for the benchmarks: a primary and one synchronous standby, with default settings otherwise."""

import importlib.util
import os
import pathlib
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from bench.harness.processes import START_SECONDS, ChildFailed
from raftlog.client.cluster_file import reserve_ports

_USER = "nobody" if os.geteuid() == 0 else None
"""The user that runs the servers, because PostgreSQL does not run as root."""


def missing_packages() -> str | None:
    """Return the commands that install what is needed to measure PostgreSQL, or None if nothing is missing."""
    if _program("initdb") is None or importlib.util.find_spec("psycopg") is None:
        return "apt install postgresql && pip install 'psycopg[binary]'"
    return None


@contextmanager
def replicated_postgres(directory: pathlib.Path) -> Iterator[str]:
    """Start both servers in an empty directory, and yield the primary's SQLAlchemy URL.

    Raises:
        ChildFailed: a server did not start.
    """
    if _USER is not None:
        shutil.chown(directory, _USER)
    primary_port, standby_port = reserve_ports(2)
    with ExitStack() as stack:

        def start(name: str, port: int) -> None:
            options = f"-h 127.0.0.1 -p {port} -k '' -c synchronous_standby_names='*'"
            _run(directory, "pg_ctl", "start", "-D", name, "-l", f"{name}.log", "-o", options)
            stack.callback(_run, directory, "pg_ctl", "stop", "-D", name, "-m", "immediate")

        _run(directory, "initdb", "-D", "primary", "-U", "bench", "-A", "trust", "-E", "UTF8", "--no-sync")
        start("primary", primary_port)
        address = f"bench@127.0.0.1:{primary_port}/postgres"
        _run(directory, "pg_basebackup", "-d", f"postgresql://{address}", "-D", "standby", "-R", "-c", "fast")
        start("standby", standby_port)
        yield f"postgresql+psycopg://{address}"


def _program(name: str) -> pathlib.Path | str | None:
    """Find a program of the server. Debian keeps these programs off the search path."""
    return max(pathlib.Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=None) or shutil.which(name)


def _run(directory: pathlib.Path, name: str, *arguments: str) -> None:
    command = [str(_program(name)), *arguments]
    ended = subprocess.run(
        command, cwd=directory, user=_USER, capture_output=True, text=True, timeout=START_SECONDS, check=False
    )
    if ended.returncode:
        raise ChildFailed(f"{name} failed: {ended.stderr.strip()}")
