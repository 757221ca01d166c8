"""Runs containers' commands unchanged, each with its own address, `/data` and `/tls`, and without a container engine.

All namespaces hang on a bridge in a namespace of its own, so nothing can reach the host's network or be reached.
"""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, run_program

_ENTER = """set -e
root=$1 home=$2 shared=$3; shift 3
mount -t tmpfs none "$root"
for path in /*; do
  case $path in /data|/tls) continue;; esac
  if [ -L "$path" ]; then cp -P "$path" "$root"
  elif [ -d "$path" ]; then mkdir "$root$path"; mount --rbind "$path" "$root$path"; fi
done
mkdir "$root/data" "$root/tls"
mount --bind "$home" "$root/data"
mount --bind "$shared/tls" "$root/tls"
mount --bind "$shared/hosts" "$root/etc/hosts"
mount --bind "$shared/resolv.conf" "$root/etc/resolv.conf"
exec chroot "$root" sh -c 'cd /data && exec "$@"' - "$@"
"""


def require(*programs: str) -> None:
    """Skip the test unless all programs are installed."""
    if missing := [program for program in programs if shutil.which(program) is None]:
        pytest.skip(f"{', '.join(missing)} is not installed")


class Sandbox:
    """A private network with a hosts file. The host named "" is the operator's, and has the bridge."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        require("ip", "unshare", "nsenter", "chroot")
        if subprocess.run(
            ["unshare", "--net", "--mount", "true"], capture_output=True, check=False
        ).returncode:
            pytest.skip("creating network and mount namespaces needs root")
        self.directory, self._stack, self._numbers = directory, stack, count(2)
        self._namespaces: dict[str, subprocess.Popen[bytes]] = {}
        self._names: dict[str, dict[str, str]] = {}
        self.ips: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        for name in ("root", "tls"):
            (directory / name).mkdir(exist_ok=True)
        (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        self._write_hosts()
        self._create_namespace("")
        self._ip("", "link add switch type bridge", "addr add 10.99.0.1/16 dev switch", "link set switch up")

    def start(self, host: str, names: Sequence[str], command: Sequence[str], env: Mapping[str, str]) -> None:
        """Start a container with a new IP address for each of its DNS `names`.

        gRPC's resolver would treat the names on one line of a hosts file as aliases, also for other lines' addresses.
        """
        number, pid = next(self._numbers), self._create_namespace(host)
        self.ips[host] = f"10.99.0.{number}"
        self._names[host] = {f"10.99.{n}.{number}": name for n, name in enumerate(names)}
        self._ip(
            "",
            f"link add v{number} type veth peer name eth0 netns {pid}",
            f"link set v{number} master switch up",
        )
        self._ip(host, *(f"addr add {ip}/16 dev eth0" for ip in self._names[host]), "link set eth0 up")
        self._write_hosts()
        self.processes[host] = self.spawn(host, command, env)

    def stop(self, host: str, *, kill: bool = False, wipe: bool = False) -> int:
        """Remove a container and its DNS names, and return its exit code."""
        process = self.processes.pop(host)
        process.kill() if kill else process.terminate()
        code = process.wait(TIMEOUT)
        _end(self._namespaces.pop(host))
        del self.ips[host]
        self._write_hosts()
        if wipe:
            shutil.rmtree(self.home(host))
        return code

    def home(self, host: str) -> Path:
        """Return the directory that a host sees as `/data`."""
        (path := self.directory / f"volume-{host}").mkdir(exist_ok=True)
        return path

    def log(self, host: str) -> str:
        return (self.directory / f"{host or 'operator'}.log").read_text()

    def spawn(
        self, host: str, command: Sequence[str], env: Mapping[str, str] = {}
    ) -> subprocess.Popen[bytes]:
        """Run a program on a host until the test ends."""
        with (self.directory / f"{host or 'operator'}.log").open("ab") as log:
            process = subprocess.Popen(self._on(host, command), env=_environment(env), stdout=log, stderr=log)
        self._stack.callback(_end, process)
        return process

    def run(
        self, host: str, command: str | Sequence[str], env: Mapping[str, str] = {}, *, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Run a command on a host, as `docker exec` does."""
        words = self._on(host, shlex.split(command) if isinstance(command, str) else command)
        done = run_program(words, env=_environment(env))
        assert not (check and done.returncode), f"{command}: {done.stdout}{done.stderr}"
        return done

    def _on(self, host: str, command: Sequence[str]) -> list[str]:
        places = map(str, (self.directory / "root", self.home(host), self.directory))
        return [*self._enter(host), "unshare", "--mount", "sh", "-c", _ENTER, "-", *places, *command]

    def _enter(self, host: str) -> list[str]:
        return ["nsenter", f"--net=/proc/{self._namespaces[host].pid}/ns/net"]

    def _create_namespace(self, host: str) -> int:
        holder = self._namespaces[host] = subprocess.Popen(["unshare", "--net", "sleep", "3600"])
        self._stack.callback(_end, holder)
        own = Path("/proc/self/ns/net").readlink()
        wait_until(lambda: Path(f"/proc/{holder.pid}/ns/net").readlink() != own)
        self._ip(host, "link set lo up")
        return holder.pid

    def _ip(self, host: str, *commands: str) -> None:
        subprocess.run(
            [*self._enter(host), "ip", "-batch", "-"], input="\n".join(commands).encode(), check=True
        )

    def _write_hosts(self) -> None:
        lines = [f"{ip} {name}\n" for host in self.ips for ip, name in self._names[host].items()]
        (self.directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))


def _environment(more: Mapping[str, str]) -> dict[str, str]:
    """Return only what the image sets, so that no proxy or credential of this host takes part."""
    return {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": "/data", **more}


def _end(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()
