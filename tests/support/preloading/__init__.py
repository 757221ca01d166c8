"""Starts the tests' Python programs as forks of processes that have already imported them, which saves a second each.

- `forking` makes `subprocess.Popen` ask for a fork. Forks do the same, so their own nodes and workers are cheap too.
- `parents` is the program that imports and forks. All workers of a pytest run share it.

Tests marked `new_interpreters` start their programs as users do.
"""

import os
import shlex
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.preloading import forking

IS_SUPPORTED = sys.platform == "linux" and sys.version_info[:2] == (3, 15)
"""`forking` replaces private methods."""
_FOLDER_VARIABLE = "TESTS_PRELOADING"


@contextmanager
def preloading():
    """Start programs as forks during the block, from the parents of an enclosing pytest if there is one."""
    with ExitStack() as stack:
        if _FOLDER_VARIABLE not in os.environ:
            os.environ[_FOLDER_VARIABLE] = stack.enter_context(_running_parents())
            stack.callback(os.environ.pop, _FOLDER_VARIABLE)
        forking.install(os.environ[_FOLDER_VARIABLE])
        stack.callback(forking.install, None)
        yield


@contextmanager
def new_interpreters():
    """Start programs as usual during the block."""
    if folder := forking.folder:
        forking.install(None)
    try:
        yield
    finally:
        if folder:
            forking.install(folder)


def shell_path():
    """Return a PATH with the environment's programs, in which `raftlog` and `pytest` start as forks."""
    return os.pathsep.join(
        filter(None, (forking.folder, os.path.dirname(sys.executable), os.environ["PATH"]))
    )


@contextmanager
def _running_parents():
    """Run `parents`, and yield the private folder with its socket and the shell's commands."""
    # TMPDIR may be too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="preloading-", dir="/tmp") as folder:
        for name in ("raftlog", "pytest"):
            script = os.path.join(os.path.dirname(sys.executable), name)
            launcher = shlex.join([sys.executable, "-ES", forking.__file__, folder, script])
            Path(folder, name).write_text(f'#!/bin/sh\nexec {launcher} "$@"\n', encoding="utf-8")
            Path(folder, name).chmod(0o700)
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(os.path.join(folder, forking.SOCKET))
            listener.listen()
            command = [sys.executable, Path(__file__).with_name("parents.py"), str(listener.fileno())]
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, pass_fds=[listener.fileno()], process_group=0
            )
        with process:
            try:
                yield folder
            finally:
                process.kill()
