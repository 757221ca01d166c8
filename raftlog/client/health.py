"""`Health`, what a client can find out about its cluster, and the check behind `Client.health`."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from raftlog.client.router import Router
from raftlog.core.ids import META_GROUP
from raftlog.machine.call_errors import call_error
from raftlog.machine.result import Result
from raftlog.machine.routing.directory import MachineDirectory
from raftlog.transport.client.consistency import Level


@dataclass(frozen=True, slots=True)
class Health:
    """The result of `Client.health`, which is true if every state machine has served a linearizable read.

    Such a read needs a leader, a quorum and an up-to-date state. Disks, lag and backups are not checked: `raftlog
    status` and the metrics cover those. `problems` says what has failed, and `silent_nodes` lists the members that
    do not respond.
    """

    problems: tuple[str, ...] = ()
    """Why state machines have not served the read."""
    silent_nodes: tuple[str, ...] = ()
    """The addresses of the members that have not responded to this client. A quorum may serve without them."""

    def __bool__(self) -> bool:
        return not self.problems

    def __str__(self) -> str:
        silence = [f"{address} does not respond" for address in self.silent_nodes]
        return "; ".join([*(self.problems or ["healthy"]), *silence])


async def check_health(router: Router, name: str, timeout: float, probe_timeout: float) -> Health:
    """Read from the state machine with this name, or from all of them, and then ask each member for a response."""
    deadline = router.first.time + timeout
    problems: Sequence[str]
    failed = None if name else await router.refresh(Level.LINEARIZABLE, timeout)
    if failed is not None and router.has_directory_support(failed):
        problems = [str(call_error("the cluster", failed))]
    else:
        names = [name] if name else _names_in(router.directory)
        ends = await asyncio.gather(
            *(router.end_of_events(each, (), deadline - router.first.time) for each in names)
        )
        problems = [
            str(call_error(each or "the cluster", end))
            for each, end in zip(names, ends, strict=True)
            if isinstance(end, Result)
        ]
    return Health(tuple(problems), await _silent_members(router, probe_timeout))


def _names_in(directory: MachineDirectory | None) -> Sequence[str]:
    if directory is None or not directory.changes:
        return [""]
    return [machine.machine_name for machine in directory.by_age]


async def _silent_members(router: Router, timeout: float) -> tuple[str, ...]:
    if router.probes is None or not (members := tuple(router.nodes.members)):
        return ()
    responses = {address: asyncio.get_running_loop().create_future() for address in members}
    for address, response in responses.items():
        router.probes.stream_to(address).ask(META_GROUP, response.set_result)
    await asyncio.wait(responses.values(), timeout=timeout)
    return tuple(address for address, each in responses.items() if not each.done() or each.result() is None)
