"""An S3 server on loopback, SeaweedFS, behind a relay by which tests cut it off, slow it down or make it full."""

import shutil
import socket
import socketserver
import subprocess
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

WEED = shutil.which("weed")
_PORTS = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
_FULL = b"<Error><Code>QuotaExceeded</Code><Message>The bucket is full</Message></Error>"


class Relay(socketserver.ThreadingTCPServer):
    """`fault` is empty, `cut`, `slow` or `full`."""

    daemon_threads = True
    fault = ""

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.target = "127.0.0.1", port

    @property
    def environment(self) -> dict[str, str]:
        return {
            "AWS_ENDPOINT": f"http://127.0.0.1:{self.server_address[1]}",
            "AWS_ALLOW_HTTP": "true",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test-secret",
            "AWS_REGION": "us-east-1",
        }


class _Connection(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(self.server.target) as server:
            answers = threading.Thread(target=self._answer, args=(server,), daemon=True)
            answers.start()
            while (piece := self.request.recv(1 << 16)) and self.server.fault != "cut":
                if self.server.fault == "full" and piece.startswith(b"PUT "):
                    head = b"HTTP/1.1 507 Insufficient Storage\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
                    self.request.sendall(head % len(_FULL) + _FULL)
                    time.sleep(0.05)
                    break
                time.sleep(0.7 if self.server.fault == "slow" else 0)
                server.sendall(piece)
            server.shutdown(socket.SHUT_RDWR)
            answers.join()

    def _answer(self, server: socket.socket) -> None:
        with suppress(OSError):
            while piece := server.recv(1 << 16):
                self.request.sendall(piece)


@contextmanager
def s3_server(folder: Path) -> Iterator[Relay]:
    """It has the bucket `backups`."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in _PORTS]
        ports = {name: each.getsockname()[1] for name, each in zip(_PORTS, sockets, strict=True)}
    flags = [f"-{name}={port}" for name, port in ports.items()]
    flags += ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0"]
    flags += [
        "-master.volumeSizeLimitMB=64",
        "-volume.max=20",
        "-volume.minFreeSpace=0",
        "-master.raftHashicorp",
    ]
    relay = Relay(ports["s3.port"])
    with (
        relay,
        (folder / "weed.log").open("wb") as log,
        subprocess.Popen(
            [WEED, "server", "-s3", f"-dir={folder}", *flags],
            cwd=folder,
            env=relay.environment,
            stdout=log,
            stderr=log,
        ) as server,
    ):
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        try:
            _make_bucket(ports["filer.port"], ports["s3.port"])
            yield relay
        finally:
            server.kill()
            relay.shutdown()


def _make_bucket(filer: int, s3: int) -> None:
    ends = time.monotonic() + 120
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    while True:
        try:
            socket.create_connection(("127.0.0.1", s3)).close()
            return direct.open(
                urllib.request.Request(f"http://127.0.0.1:{filer}/buckets/backups/", method="POST")
            ).close()
        except OSError:
            assert time.monotonic() < ends, "the S3 server has not started"
            time.sleep(0.2)
