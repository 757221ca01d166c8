"""Runs etcd for the benchmarks: three members with default settings, and a load generator that uses its Go client."""

import hashlib
import http.client
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import time
from typing import Any

import click

from bench.harness.process_group import ProcessGroup
from bench.harness.processes import START_SECONDS, Child, ChildFailed
from raftlog import TlsFiles
from raftlog.client.cluster_file import reserve_ports

SOURCE = pathlib.Path(__file__).with_name("etcd_load.go")
LIBRARIES = pathlib.Path("/usr/share/gocode")
"""Where Debian's packages put the sources of Go libraries."""
_CLIENT, _OLDER_CLIENT = "go.etcd.io/etcd/client/v3", "go.etcd.io/etcd/clientv3"
"""The Go client's import path since etcd 3.5; `_OLDER_CLIENT` is the earlier path."""
_VERSION = "v3.5.9"
"""The client version to download if none is installed. Later versions need a newer Go than Debian 12 has."""
_BUILD_SECONDS = 900.0
NODES = ("n1", "n2", "n3")


def missing_packages() -> str | None:
    """Return the command that installs what is needed to measure etcd, or None if nothing is missing."""
    if not shutil.which("etcd") or not (shutil.which("go") or _program().exists()):
        return "apt install etcd-server golang-go golang-etcd-server-dev"
    return None


def load_program() -> pathlib.Path:
    """Return the path of the Go load generator. The first call compiles and caches it, which takes a minute or two.

    Raises:
        ChildFailed: the compilation failed.
    """
    program = _program()
    if not program.exists():
        click.echo("Compiling the load generator for etcd, which takes a minute or two.", err=True)
        program.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=program.parent) as temporary:
            _compile(pathlib.Path(temporary)).replace(program)
    return program


def _compile(directory: pathlib.Path) -> pathlib.Path:
    installed = [path for path in (_CLIENT, _OLDER_CLIENT) if (LIBRARIES / "src" / path).is_dir()]
    client = installed[0] if installed else _CLIENT
    source = SOURCE.read_text(encoding="utf-8").replace(f'"{_OLDER_CLIENT}"', f'"{client}"')
    (directory / "main.go").write_text(source, encoding="utf-8")
    environment = {**os.environ, "GOFLAGS": ""}
    if installed:
        environment |= {"GO111MODULE": "off", "GOPATH": str(LIBRARIES)}
    else:
        environment["GO111MODULE"] = "on"
        _go(directory, environment, "mod", "init", "etcd-load")
        _go(directory, environment, "get", f"{_CLIENT}@{_VERSION}")
    _go(directory, environment, "build", "-o", "load", "main.go")
    return directory / "load"


def _go(directory: pathlib.Path, environment: dict[str, str], *arguments: str) -> None:
    command = ("go", *arguments)
    try:
        subprocess.run(
            command,
            check=True,
            cwd=directory,
            env=environment,
            capture_output=True,
            text=True,
            timeout=_BUILD_SECONDS,
        )
    except subprocess.TimeoutExpired as failure:
        raise ChildFailed(f"'{' '.join(command)}' took more than {_BUILD_SECONDS:.0f} s") from failure
    except subprocess.CalledProcessError as failure:
        raise ChildFailed(
            f"its load generator cannot be compiled. On Debian, golang-etcd-server-dev brings what it needs.\n"
            f"{' '.join(command)}: {failure.stderr[-2000:]}"
        ) from failure


def _program() -> pathlib.Path:
    caches = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache")
    version = hashlib.sha256(SOURCE.read_bytes()).hexdigest()[:12]
    return caches / "raftlog-bench" / f"etcd-load-{version}"


class EtcdNodes(ProcessGroup):
    """A three-member etcd cluster."""

    snapshot_entries = 100_000
    """The entries between two snapshots, by default as in etcd 3.4. Set this before `start`."""

    def start(self) -> None:
        ports = reserve_ports(2 * len(NODES))
        self._peers = dict(zip(NODES, ports, strict=False))
        for name, port in zip(NODES, ports[len(NODES) :], strict=True):
            self._start(name, f"127.0.0.1:{port}")
        self.addresses = self._leader_first(self.leader())

    def restart(self, address: str) -> None:
        """Restart a member that was killed."""
        self._start(self._nodes[address].name, address)

    def try_put(self, address: str, seconds: float) -> bool:
        """Write a key through a member's HTTP gateway, and return whether that succeeded within `seconds`."""
        return "header" in _post(address, self.tls, "/v3/kv/put", '{"key": "aw==", "value": "dg=="}', seconds)

    def stop(self) -> None:
        """Send SIGTERM to all members, and wait for them to exit."""
        for node in self._nodes.values():
            node.terminate()
        for node in self._nodes.values():
            node.wait()

    def _start(self, name: str, address: str) -> None:
        scheme = "https" if self.tls else "http"
        urls = {peer: f"{scheme}://127.0.0.1:{port}" for peer, port in self._peers.items()}
        flags: dict[str, object] = {
            "name": name,
            "data-dir": self._directory / name,
            "listen-client-urls": f"{scheme}://{address}",
            "advertise-client-urls": f"{scheme}://{address}",
            "listen-peer-urls": urls[name],
            "initial-advertise-peer-urls": urls[name],
            "initial-cluster": ",".join(f"{peer}={url}" for peer, url in urls.items()),
            "snapshot-count": self.snapshot_entries,
            "logger": "zap",
            "log-level": "error",
        }
        if (tls := self.tls) is not None:
            files = {
                "trusted-ca-file": tls.ca,
                "cert-file": tls.cert,
                "key-file": tls.key,
                "client-cert-auth": "true",
            }
            flags |= {prefix + flag: value for prefix in ("", "peer-") for flag, value in files.items()}
        command = [*_dies_with_parent(), "etcd", *(f"--{flag}={value}" for flag, value in flags.items())]
        self._nodes[address] = Child(name, command, self._directory / f"{name}.stderr")

    def leader(self) -> str:
        """Wait for a leader, and return its address."""
        until = time.monotonic() + START_SECONDS
        while time.monotonic() < until:
            for address in self._nodes:
                status = _post(address, self.tls, "/v3/maintenance/status")
                if status.get("leader", "0") == status.get("header", {}).get("member_id"):
                    return address
            time.sleep(0.05)
        words = "".join(node.stderr_tail() for node in self._nodes.values())
        raise ChildFailed(f"its members elected no leader within {START_SECONDS:.0f} s{words}")


def _dies_with_parent() -> tuple[str, ...]:
    # The nodes of the other systems end with their standard input, which etcd does not read.
    return ("setpriv", "--pdeathsig", "KILL") if shutil.which("setpriv") else ()


def _post(
    address: str, tls: TlsFiles | None, path: str, body: str = "{}", seconds: float = 1.0
) -> dict[str, Any]:
    """Return an etcd member's response, or an empty dict if the member does not respond."""
    connection = (
        http.client.HTTPConnection(address, timeout=seconds)
        if tls is None
        else http.client.HTTPSConnection(address, timeout=seconds, context=tls.client_context())
    )
    try:
        connection.request("POST", path, body)
        status = json.loads(connection.getresponse().read())
        return status if isinstance(status, dict) else {}
    except OSError, http.client.HTTPException, ValueError:
        return {}
    finally:
        connection.close()
