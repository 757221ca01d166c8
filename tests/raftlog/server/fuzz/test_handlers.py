"""No generated request stops a node, causes an internal error, or leaves a state that cannot be recovered."""

import asyncio
import os
import secrets
import shutil
import sys
import time
from functools import partial
from pathlib import Path

import pytest
import uvloop

from raftlog.server.ports import Ports
from tests.raftlog.server.fuzz.admin import fuzz_admin
from tests.raftlog.server.fuzz.frames import FrameRequests
from tests.raftlog.server.fuzz.harness import fuzz_clients
from tests.raftlog.server.fuzz.http import HttpRequests

pytestmark = pytest.mark.real

FUZZERS = {
    "frames": partial(fuzz_clients, requests=FrameRequests),
    "admin": fuzz_admin,
    "http": partial(fuzz_clients, requests=HttpRequests),
}
SHORT_RUN_REQUESTS = {"frames": 60, "admin": 100, "http": 150}
REQUESTS_PER_SEED = {"frames": 1500, "admin": 600, "http": 2500}
SECONDS = 600


@pytest.mark.medium
@pytest.mark.parametrize("seed", [0, 3], ids=["open", "access list"])
@pytest.mark.parametrize("fuzzer", FUZZERS)
async def test_a_short_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fuzzer: str, seed: int) -> None:
    # A process for each group's snapshot would take most of the time.
    monkeypatch.setattr(Ports, "snapshot_builder", lambda self, folder, clock: None)
    await FUZZERS[fuzzer](tmp_path, seed, SHORT_RUN_REQUESTS[fuzzer])


@pytest.mark.accept
@pytest.mark.parametrize("fuzzer", FUZZERS)
def test_ten_minutes(tmp_path: Path, fuzzer: str, capsys: pytest.CaptureFixture[str]) -> None:
    seed = first = int(os.environ.get("FUZZ_SEED") or secrets.randbelow(1_000_000))
    deadline, sent = time.monotonic() + SECONDS, 0
    while time.monotonic() < deadline:
        run = asyncio.run if seed % 5 == 0 else uvloop.run
        sent += run(FUZZERS[fuzzer](tmp_path / "cluster", seed, REQUESTS_PER_SEED[fuzzer]))
        shutil.rmtree(tmp_path / "cluster")
        seed += 1
    with capsys.disabled():
        sys.stdout.write(f"\n{fuzzer}: {sent:,} requests, seeds {first} to {seed - 1}\n")
