"""A program with an embedded node is edited between runs, and its helper process runs the stored sources."""

import json
import os
import signal
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]

WALLET = """
from raftlog import Machine, command, query

class Wallet(Machine):
    balance: int = 100
    visits: int = 0

    @command
    def pay(self, amount: int) -> int:
        from fees import FEE
        self.balance -= amuont + FEE
        return self.balance

    @query
    def read(self) -> int:
        return self.balance
"""
PROGRAM = """
import asyncio, json, os, signal, sys
from pathlib import Path
from raftlog import MachineFault
from raftlog.server import Address, ServeOptions, Server

async def main():
    options = ServeOptions(
        data_dir=Path("data"), listen=Address.parse("127.0.0.1:0"), machine=Wallet, single_node=True,
        accept_code="results",
    )
    async with Server(options) as server, server.client(deadline=120) as client:
        seen = [await client.call(Wallet.read)]
        Path("fees.py").write_text(os.environ["NEXT_FEES"])  # while the node runs
        try:
            seen.append(await client.call(Wallet.pay, 30))
        except MachineFault:
            seen.append("fault")
        print(json.dumps(seen), flush=True)
        if "kill" in sys.argv:
            os.kill(os.getpid(), signal.SIGKILL)

if __name__ == "__main__":
    asyncio.run(main())
"""


@pytest.mark.parametrize("in_script", [False, True], ids=["module", "__main__"])
def test_fixes_and_rollbacks_change_no_acknowledged_value(tmp_path, in_script):
    def run(wallet: str, next_fee: int, *, kills: bool = True) -> list[object]:
        (tmp_path / "wallet.py").write_text(wallet)
        (tmp_path / "app.py").write_text((wallet if in_script else "from wallet import Wallet\n") + PROGRAM)
        done = subprocess.run(
            [sys.executable, "-B", "app.py", *["kill"] * kills],  # bytecode misses a save within a second
            cwd=tmp_path,
            env=os.environ | {"NEXT_FEES": f"FEE = {next_fee}\n"},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == (-signal.SIGKILL if kills else 0), done.stderr
        return json.loads(done.stdout)

    (tmp_path / "fees.py").write_text("FEE = 0\n")
    fixed = WALLET.replace("amuont", "amount")
    assert run(WALLET, 0) == [100, "fault"]
    assert run(fixed, 5) == [100, 70]
    assert run(fixed.replace("    visits: int = 0\n", ""), 0, kills=False) == [70, 35]
    assert list(tmp_path.glob("data/code/dropped-*.msgpack"))
    assert run(WALLET, 0) == [35, "fault"]
