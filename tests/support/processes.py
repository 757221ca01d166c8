"""Runs the `raftlog` command for tests, and launches node processes.

`RunningNode` starts a single `raftlog serve` with any flags and follows its JSON log, so that a test can wait for
an event. Tests that need a whole cluster of processes use `LocalCluster` or the laboratory's `ProcessCluster`.
"""

import io
import json
import logging
import os
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any

import click

from raftlog.cli.app import run
from raftlog.cli.invocation import Invocation
from tests.support import ROOT

TIMEOUT = 240.0
"""The seconds after which a process counts as hung. The limit is long, so that a busy host does not fail tests."""
PYTHON_SHEBANG = f"#!/usr/bin/env -S {shlex.quote(sys.executable)}"
"""The first line of a Python script. The kernel would end the interpreter's path at a space."""


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code and output of a command."""

    code: int
    out: str
    err: str

    @property
    def error(self) -> str:
        """The command's single error message on standard error, without the `raftlog: ` prefix."""
        sentences = [line for line in self.err.splitlines() if line.startswith("raftlog: ")]
        assert len(sentences) == 1, f"expected one sentence, got: {self.err!r} (output {self.out!r})"
        assert "Traceback" not in self.err, self.err
        return sentences[0].removeprefix("raftlog: ")


def raftlog(*arguments: str | Path) -> CommandResult:
    """Run a `raftlog` command in this process, which saves the start of an interpreter."""
    out, err = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(2))
    with redirect_stdout(out), redirect_stderr(err), _quiet_poller():
        code = run([str(argument) for argument in arguments])
    return CommandResult(code, *(stream.buffer.getvalue().decode() for stream in (out, err)))


def succeed(*arguments: str | Path) -> str:
    """Run a `raftlog` command in this process, assert that it succeeds, and return its output."""
    done = raftlog(*arguments)
    assert done.code == 0, done.out + done.err
    return done.out


def run_program(
    command: Any, timeout: float | None = TIMEOUT, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Run any program and capture its output as text. The options are those of `subprocess.run`."""
    return subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False, **options)


def program_output(command: Any, **options: Any) -> str:
    """Run a program, assert that it succeeds, and return its standard output."""
    done = run_program(command, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def process(
    *arguments: str | Path, environ: Mapping[str, str] | None = None, python: tuple[str, ...] = ()
) -> CommandResult:
    """Run a `raftlog` command in a subprocess. Use this for commands such as `serve`, which change interpreter
    settings.
    """
    done = run_program(
        [sys.executable, *python, "-m", "raftlog", *map(str, arguments)],
        cwd=ROOT,
        env={**os.environ, **(environ or {})},
        stdin=subprocess.DEVNULL,
    )
    return CommandResult(done.returncode, done.stdout, done.stderr)


def parse_options(command: click.Command, *words: str) -> dict[str, Any]:
    """Return the values of the options and arguments that a command would run with."""
    context = command.make_context(command.name, list(words))
    stored = context.ensure_object(Invocation)
    return {field.name: getattr(stored, field.name) for field in fields(stored)} | context.params


@contextmanager
def _quiet_poller() -> Iterator[None]:
    """Silence asyncio's logger. gRPC's poller is shared by all loops, and logs errors for a loop that has just
    closed.
    """
    logger = logging.getLogger("asyncio")
    logger.disabled = True
    try:
        yield
    finally:
        logger.disabled = False


class RunningNode:
    """A process of `raftlog serve --log-json`, and the lines of its log so far."""

    def __init__(
        self, directory: Path, *flags: str, environ: Mapping[str, str] | None = None, max_files: int = 0
    ) -> None:
        command = [sys.executable, "-m", "raftlog", "serve", "--data-dir", str(directory), "--log-json"]
        if max_files:
            command = ["sh", "-c", f'ulimit -n {max_files}; exec "$@"', "node", *command]
        self.process = subprocess.Popen(
            [*command, "--listen", "127.0.0.1:0", "--parent-fd", "0", *flags],
            cwd=ROOT,
            env={**os.environ, **(environ or {})},
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.lines: list[str] = []
        self._news = threading.Condition()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def event(self, text: str) -> dict[str, object]:
        """Wait for the first log event that starts with `text`, and return that event."""
        ends = time.monotonic() + TIMEOUT
        with self._news:
            while True:
                for event in self._events():
                    if str(event["event"]).startswith(text):
                        return event
                assert self._reader.is_alive(), self.lines
                assert self._news.wait(ends - time.monotonic()), self.lines

    def end(self) -> int:
        """Wait for the process to exit, and return its exit code."""
        code = self.process.wait(TIMEOUT)
        self._reader.join(TIMEOUT)
        return code

    def _events(self) -> list[dict[str, object]]:
        return [json.loads(line) for line in self.lines if line.startswith("{")]

    def _read(self) -> None:
        for line in self.process.stderr:
            with self._news:
                self.lines.append(line)
                self._news.notify_all()
        with self._news:
            self._news.notify_all()


@contextmanager
def running_node(directory: Path, *flags: str, **options: Any) -> Iterator[RunningNode]:
    """Run a node on a free port during the block, and kill the node afterwards."""
    server = RunningNode(directory, *flags, **options)
    try:
        yield server
    finally:
        server.process.kill()
        server.end()
        server.process.stdin.close()
        server.process.stderr.close()


def initialise_cluster(server: RunningNode) -> None:
    """Initialise a waiting node as a single-node cluster, and wait until the node serves."""
    assert raftlog("init", str(server.event("listening")["address"])).code == 0
    server.event("serving")


@contextmanager
def serving_node(directory: Path, *flags: str) -> Iterator[str]:
    """Run a node on a free port, yield its address, and assert afterwards that the node shuts down cleanly."""
    with running_node(directory, *flags) as server:
        yield str(server.event("listening")["address"])
        server.process.terminate()
        assert server.end() == 0, server.lines
