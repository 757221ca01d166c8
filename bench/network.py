"""`python -m bench.network ROUND_TRIP MODULE`: runs a benchmark with a delay on every packet.

The benchmark runs in a new network namespace, whose loopback addresses are routed through a TUN device. This process
returns each packet after half the round trip. So TCP's handshakes and windows feel the delay too, and the kernel needs
no netem.
"""

import os
import pathlib
import select
import subprocess
import sys
import time
from collections import deque
from contextlib import suppress

import click

from bench.harness.command import command
from bench.harness.processes import python
from jepsen_like.real.network.namespace import NoNamespaces, check_namespace_support, open_tun
from raftlog.util.units import parse_duration

_DEVICE = "delay"
_MTU = 9000
_IDLE_SECONDS = 0.02
_ROUTES = f"""
link set lo up
link set {_DEVICE} mtu {_MTU} txqueuelen 10000 up
route add 127.0.0.0/8 dev {_DEVICE} src 127.0.0.1 table 100
rule add pref 10 iif lo lookup 100
rule add pref 20 lookup local
rule del pref 0
"""


def reflect(tun: int, delay: float, child: subprocess.Popen[bytes]) -> None:
    """Write each packet from `tun` back after `delay` seconds, until the process `child` exits."""
    packets = deque[tuple[float, bytes]]()
    while True:
        timeout = max(packets[0][0] - time.monotonic(), 0.0) if packets else _IDLE_SECONDS
        readable, _, _ = select.select([tun], [], [], timeout)
        if not (readable or packets) and child.poll() is not None:
            return
        now = time.monotonic()
        if readable:
            packets.append((now + delay, os.read(tun, _MTU)))
        while packets and packets[0][0] <= now:
            os.write(tun, packets.popleft()[1])


def _route_through_tun() -> int:
    tun = open_tun(_DEVICE)
    for device in ("all", _DEVICE):
        for name, value in (("route_localnet", "1"), ("accept_local", "1"), ("rp_filter", "0")):
            pathlib.Path("/proc/sys/net/ipv4/conf", device, name).write_text(value)
    subprocess.run(["ip", "-batch", "-"], input=_ROUTES, text=True, check=True)
    return tun


def _run_in_namespace(round_trip: str, *benchmark: str) -> None:
    """Run the benchmark and exit with its code. The process must be in a new network namespace."""
    tun = _route_through_tun()
    with subprocess.Popen(python(*benchmark)) as child:
        with suppress(PermissionError):  # a wire does not wait for a processor
            os.nice(-20)
            os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        reflect(tun, float(round_trip) / 2, child)
    sys.exit(child.returncode)


@command(context_settings={"allow_interspersed_args": False})
@click.argument("round_trip")
@click.argument("module")
@click.argument("arguments", nargs=-1)
def main(*, round_trip: str, module: str, arguments: tuple[str, ...]) -> None:
    """Run `python -m MODULE ARGUMENTS` with a ROUND_TRIP such as 2ms between all its processes. Needs root."""
    try:
        seconds = parse_duration(round_trip, unit=None)
        check_namespace_support()
    except (ValueError, NoNamespaces) as error:
        raise click.ClickException(str(error)) from None
    inner = "import sys, bench.network as network; network._run_in_namespace(*sys.argv[1:])"
    os.execvp("unshare", ["unshare", "--net", sys.executable, "-c", inner, str(seconds), module, *arguments])


if __name__ == "__main__":
    main()
