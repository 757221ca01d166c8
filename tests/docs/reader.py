"""Follows a page as its reader does: saves its files, applies its changes, and types its commands into a shell."""

import os
import re
import signal
import socket
import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random

from raftlog.cli.commands.develop.docs import Page
from tests.support import ROOT
from tests.support.preloading import shell_path
from tests.support.processes import TIMEOUT

_INSTALLING = ("make ", "source ", "pip ", "pipx ", "sudo apt ", "raftlog demo")


def follow(
    page: str, folder: Path, sections: Sequence[str] = ("",), *, populate: Callable[[], None] = lambda: None
) -> int:
    """Run the blocks of a page, or of the sections with these anchors, and count the promised outputs that appeared.

    A promised output is a `text` block, a comment `# prints ...`, or a comment `# streams ...` with the first line of a
    command that goes on. Ports 8001 to 8003 are replaced by free ones.
    `populate` runs after each cluster has started, to write the data that the page assumes.
    """
    first = _three_ports()
    text = "".join(Page(ROOT / page, page).read(anchor) for anchor in sections)
    text = re.sub(r"\b800([123])\b", lambda port: str(first + int(port[1]) - 1), text)
    with ExitStack() as stack:
        reader = _Reader(folder, stack, populate)
        for kind, block in re.findall(r"^```(\w+)\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
            getattr(reader, kind)(block)
        return reader.seen


class _Reader:
    def __init__(self, folder: Path, stack: ExitStack, populate: Callable[[], None]) -> None:
        self.seen = 0
        self._folder = folder
        self._stack = stack
        self._populate = populate
        self._output = ""
        self._beside: list[subprocess.Popen] = []
        self._reloading: subprocess.Popen | None = None

    def python(self, block: str) -> None:
        (self._folder / block.split()[1]).write_text(block)

    def diff(self, block: str) -> None:
        name, *lines = block.splitlines(keepends=True)
        old, new = ("".join(line[1:] or "\n" for line in lines if line[0] != other) for other in "+-")
        file = self._folder / name.split()[1]
        assert file.read_text().count(old) == 1, old
        file.write_text(file.read_text().replace(old, new))
        if self._reloading is not None:
            assert next(line for line in self._reloading.stdout if "reloaded" in line).startswith("reloaded")

    def text(self, block: str) -> None:
        while self._beside:
            self._output += self._finish(self._beside.pop(), "")
        assert all(line in self._output for line in block.splitlines()), self._output
        self._output, self.seen = "", self.seen + 1

    def sh(self, block: str) -> None:
        for line in (each for each in block.splitlines() if not each.startswith(_INSTALLING)):
            if line.startswith("cd "):
                self._folder /= line.removeprefix("cd ")
                continue
            process, comment = self._start(line), line.partition("  # ")[2]
            if "Ctrl-C" in comment:
                assert any(each.startswith("The console") for each in process.stdout), line
                self._reloading = process if "--reload" in line else self._reloading
                self._populate()
            elif comment.startswith("streams "):
                assert process.stdout.readline().strip() == comment.removeprefix("streams "), line
                self.seen += 1
            elif "meanwhile" in comment:
                self._beside.append(process)
            else:
                self._output += (output := self._finish(process, comment))
                if comment.startswith("prints "):
                    assert output.split()[-1] == comment.removeprefix("prints "), (line, output)
                    self.seen += 1

    def _start(self, line: str) -> subprocess.Popen:
        ours = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
        process = subprocess.Popen(
            ["bash", "-c", f"exec {line}"],
            cwd=self._folder,
            env={**ours, "PATH": shell_path(), "no_proxy": "127.0.0.1"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL if line.startswith("curl") else subprocess.STDOUT,
            text=True,
        )
        self._stack.enter_context(process)
        self._stack.callback(lambda: (process.send_signal(signal.SIGTERM), process.wait(TIMEOUT)))
        return process

    @staticmethod
    def _finish(process: subprocess.Popen, comment: str) -> str:
        output = process.communicate(timeout=TIMEOUT)[0]
        assert (process.returncode != 0) == (comment == "fails"), (process.args, output)
        return output


def _three_ports() -> int:
    """The first of three free ones in a row, below those that the system and `reserve_ports` give out."""
    random = Random(os.getpid())
    while True:
        first = random.randrange(12_000, 15_000)
        with suppress(OSError), ExitStack() as stack:
            for port in range(first, first + 3):
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
            return first
