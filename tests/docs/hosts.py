"""Runs the guides that are written for several hosts on this host, with loopback ports in place of their addresses."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from raftlog.client.cluster_file import reserve_addresses
from tests.docs.pages import blocks
from tests.support.preloading import shell_path
from tests.support.processes import program_output


def node_config(number: int) -> str:
    """Return the deployment guide's `node.toml` for the host with this number."""
    (first,) = blocks("deployment#3-configure-the-nodes", "toml")
    return re.sub(r'= "10\.0\.0\.1:', f'= "10.0.0.{number}:', first).replace("n1", f"n{number}")


class Hosts:
    """A shell in `folder`, in which each address `10.x.x.x:PORT` stands for a free loopback port."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._addresses: dict[str, str] = {}
        self._exports = ""
        self.environment = {**os.environ, "PATH": shell_path()}

    def localize(self, text: str) -> str:
        """Replace the addresses in `text` with loopback addresses."""

        def loopback(address: re.Match[str]) -> str:
            if address[1] and address[0] not in self._addresses:
                self._addresses[address[0]] = reserve_addresses(1)[0]
            return self._addresses.get(address[0], "127.0.0.1")

        return re.sub(r"\b10(?:\.\d+){3}(:\d+)?", loopback, text)

    def run(self, script: str) -> str:
        """Run a script whose commands must all succeed, and return its output."""
        return program_output(
            ["bash", "-ec", self.localize(self._exports + script)],
            cwd=self._folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
        )

    def serve(self, host: int, *flags: str, config: str = "") -> AbstractContextManager[subprocess.Popen]:
        """Run a node during the block, by default with its `node_config`. Its files are in `certs` and `hostN`."""
        config = (config or node_config(host)).replace("/etc/raftlog", "certs")
        (self._folder / f"{host}.toml").write_text(
            self.localize(config.replace("/var/lib/raftlog", f"host{host}"))
        )
        return self.running(f"raftlog serve --config {host}.toml {' '.join(flags)}")

    def log_in(self) -> None:
        """Set the variables with which the deployment guide's workstation reaches the cluster."""
        exports = re.findall(r"(RAFTLOG_\w+)=(\S+)", *blocks("deployment#5-check-the-cluster", "sh"))
        self._exports = f"export {' '.join(map('='.join, exports))}\n"

    @contextmanager
    def running(self, command: str) -> Iterator[subprocess.Popen]:
        """Run one command in the background during the block."""
        arguments = ["bash", "-c", f"exec {self.localize(command)}"]
        with subprocess.Popen(
            arguments, cwd=self._folder, env=self.environment, stdin=subprocess.DEVNULL
        ) as process:
            try:
                yield process
            finally:
                process.terminate()
