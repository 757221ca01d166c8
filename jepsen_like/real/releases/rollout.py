"""The operator of a rehearsal, who deploys as the manual says, and otherwise only does what `raftlog status` says.

The operator acknowledges dropped values with `raftlog dismiss`. After a kill, the operator also acknowledges an
unverified state, whose data the model checks, and starts the previous release on the nodes that the status names, and
then continues node by node. The operator never accepts a lost result.
"""

import asyncio
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import count
from pathlib import Path

import aiohttp

from jepsen_like.real.rehearsal.program import TIME_LIMIT, run_to_end
from jepsen_like.real.rehearsal.report import Violation
from jepsen_like.real.releases import environment
from jepsen_like.real.releases.hosts import Host, NodeHost
from jepsen_like.real.releases.plan import Kill, Method, Moment, Release, Step, removes_field
from raftlog.admin import Operator
from raftlog.admin.reports.redundancy import NoSuchNode, Redundancy
from raftlog.admin.reports.status import NodeStatuses, cluster_problem, cluster_statuses, cluster_warnings

_POLL_SECONDS = 0.2
_POLLS_PER_STATUS = 5
_LOG_POLL_SECONDS = 0.01
_PREPARED = re.compile(rb"its new code can take over the state|event=serving")
_GO_BACK = re.compile(r"start ([\w, ]+) with the previous release")
_CLIENTS_FIRST = "upgrade those clients first"
_REJECTS_CLIENTS = re.compile(r"old clients' calls of \w+ are rejected")
_RETURN_SECONDS = 40
"""How long a node may take to return to the previous release. While it is down, the status names another node."""
_DROPPED = re.compile(r"the new code drops .*`raftlog dismiss` ends this notice")
_UNVERIFIED = re.compile(r"check your data.*`raftlog dismiss` ends this notice")


class _GoBack(Exception):
    """`raftlog status` asks for the previous release on these hosts. Without hosts, the rollout starts again."""

    def __init__(self, hosts: Sequence[NodeHost]) -> None:
        self.hosts = hosts


class Rollout:
    """The nodes of one cluster, and the procedures that bring a release to them. All methods raise Violation."""

    def __init__(
        self,
        directory: Path,
        nodes: int,
        operator: Operator,
        http: aiohttp.ClientSession,
        tally: Counter[str],
    ) -> None:
        self._operator = operator
        self._http = http
        self._tally = tally
        self.hosts = [NodeHost(f"n{number + 1}", directory) for number in range(nodes)]
        self._spare = NodeHost("n2", directory) if nodes == 1 else None
        """The host to which a single node moves. One of three nodes is wiped in place instead."""
        self.clients = [Host("client-a", directory), Host("client-b", directory)]
        self._workstation = Host("workstation", directory)
        self.addresses = [host.address for host in self._node_hosts]
        self._previous = Release()
        self._step: Step | None = None
        self._moments: Counter[Moment] = Counter()
        self._kills: list[asyncio.Task[None]] = []
        self._returning_until = 0.0

    @property
    def _node_hosts(self) -> list[NodeHost]:
        return [*self.hosts, *filter(None, [self._spare])]

    @property
    def _has_kills(self) -> bool:
        return self._step is not None and bool(self._step.kills)

    @property
    def all_hosts(self) -> list[Host]:
        return [*self._node_hosts, *self.clients]

    async def form(self) -> None:
        """Start the cluster with the first release."""
        flag = "--initial-cluster" if self._spare else "--cluster"
        addresses = ",".join(host.address for host in self.hosts)
        for host in self.hosts:
            host.configure(f"{flag}={addresses}", f"--replicas=sharded={len(self.hosts)}")
        await self._restart(self.hosts, self._previous)
        await self._settle()

    async def close(self) -> None:
        for task in self._kills:
            task.cancel()
        for host in self.all_hosts:
            host.kill()
            await host.program.wait()

    # -- procedures

    def begin(self, step: Step) -> None:
        """Arm the kills of a step."""
        self._step = step
        self._moments.clear()

    async def check(self, release: Release) -> None:
        """Run `raftlog check-release` in an environment that has only the release, and expect it to pass.

        The command must warn of old clients if results lose a field, or if going back withdraws an option. Otherwise
        it must predict no rejected call, but may be unsure: the old class does not import without its data file.
        """
        self._workstation.install(release)
        addresses = [host.address for host in self.hosts]
        code, output = await self._workstation.run(
            "-m", "raftlog", "check-release", "--accept-code=results", *addresses
        )
        if code:
            raise Violation(f"`raftlog check-release` exits with {code}: {output}")
        loses_field = removes_field(self._previous, release)
        loses_option = not set(self._previous.options) <= set(release.options)
        if (loses_field or loses_option) and _CLIENTS_FIRST not in output:
            raise Violation(f"`raftlog check-release` does not warn of old clients: {output}")
        if not (loses_field or loses_option) and _REJECTS_CLIENTS.search(output):
            raise Violation(f"`raftlog check-release` expects old clients to be rejected: {output}")
        self._tally["checked releases"] += 1

    async def deploy(self, release: Release, method: Method, order: Sequence[int]) -> None:
        """Bring a release to the hosts at the positions `order`, and wait until the cluster has settled."""
        go_back: Sequence[NodeHost] = ()
        for _ in range(len(self.hosts) + 3):
            try:
                if go_back:
                    self._returning_until = time.monotonic() + _RETURN_SECONDS
                    await self._restart(go_back, self._previous)
                    method, go_back, self._returning_until = "rolling", (), 0.0
                if method == "at-once":
                    await self._restart(self.hosts, release)
                for position in order:
                    if self.hosts[position].release != release:
                        await self._update(position, release, is_empty=method == "empty-hosts")
                await self._settle(is_partial=len(order) < len(self.hosts))
            except _GoBack as advice:
                self._tally["returns to the previous release"] += 1
                go_back, self._returning_until = advice.hosts, 0.0
            else:
                if len(order) == len(self.hosts):
                    self._previous = release
                return
        raise Violation("`raftlog status` keeps asking for the previous release")

    async def _update(self, position: int, release: Release, *, is_empty: bool) -> None:
        host = self.hosts[position]
        if is_empty and self._spare is not None:
            await self._move(host, self._spare, release)
            return
        if len(self.hosts) > 1:
            await self.until(f"{host.name} may stop", lambda: self._why_needed(host))
        await self._restart([host], release, wipe=is_empty)

    async def _restart(self, hosts: Sequence[NodeHost], release: Release, *, wipe: bool = False) -> None:
        self._reach("stop", hosts)
        await asyncio.gather(*(host.stop() for host in hosts))
        for host in hosts:
            if wipe:
                host.wipe()
            host.install(release)
            await host.start()
        self._reach("start", hosts)
        self._reach("crossing", hosts)
        for host in hosts:
            await self.until(f"{host.name} is ready", partial(self._why_not_ready, host))

    async def _move(self, old: NodeHost, new: NodeHost, release: Release) -> None:
        """Add a node on an empty host, and remove the only other node, whose shards then move."""

        async def why_not_removed() -> str:
            code, output = await self.raftlog("member", "remove", old.name, "--timeout=5", "--patience=5")
            return output if code else ""

        await new.stop()
        new.wipe()
        new.configure(f"--join={old.address}", "--replicas=sharded=1")
        old.may_be_removed, new.may_be_removed = True, False
        self.hosts, self._spare = [new], old
        await self._restart([new], release)
        await self.until(f"{old.name} is removed", why_not_removed)
        await old.stop()

    async def _settle(self, *, is_partial: bool = False) -> None:
        """Wait for pending kills and for readiness. Unless the rollout is partial, also wait for a clean status."""

        async def why_unsettled() -> str:
            self._kills = [task for task in self._kills if not task.done()]
            if self._kills or any(host.was_killed for host in self.hosts):
                return "a kill is pending"
            for host in self.hosts:
                if reason := await self._why_not_ready(host):
                    return reason
            messages = [] if is_partial else await self._messages()
            # Only a kill may leave a state unverified. The model checks the data, as that notice asks.
            drops = list(filter(_DROPPED.search, messages))
            doubts = list(filter(_UNVERIFIED.search, messages)) if self._has_kills else []
            if messages and {*drops, *doubts} == set(messages):
                self._tally.update(
                    {"acknowledged drops": int(bool(drops)), "unverified states": int(bool(doubts))}
                )
                await self.raftlog("dismiss")
            return "; ".join(messages[:1])

        await self.until("the status is clean", why_unsettled)

    # -- waiting

    async def until(self, description: str, why_not: Callable[[], Awaitable[str]]) -> None:
        """Poll until `why_not` returns "". Raises _GoBack if `raftlog status` says so meanwhile."""
        deadline = time.monotonic() + TIME_LIMIT
        for polls in count(1):
            for host in self.all_hosts:
                await host.supervise()
            if not (reason := await why_not()):
                return
            if polls % _POLLS_PER_STATUS == 0 and time.monotonic() > self._returning_until:
                await self._read_advice()
            if time.monotonic() > deadline:
                raise Violation(f"timed out after {TIME_LIMIT:g} s waiting until {description}: {reason}")
            await asyncio.sleep(_POLL_SECONDS)

    async def _read_advice(self) -> None:
        named: set[str] = set()
        for message in await self._messages():
            if advice := _GO_BACK.search(message):
                if not self._has_kills:
                    raise Violation(f"a release with clean stops needs a manual step: {message}")
                named.update(re.findall(r"\w+", advice[1]))
        # The message lasts for a moment after a node has started with the previous release.
        if hosts := [host for host in self.hosts if host.name in named and host.release != self._previous]:
            raise _GoBack(hosts)
        if named and self._returning_until:
            raise _GoBack(())  # some groups have switched already, and ask for the release that they run

    async def _why_not_ready(self, host: NodeHost) -> str:
        try:
            async with self._http.get(f"http://{host.http}/readyz") as response:
                return "" if response.status == 200 else f"{host.name}: {await response.text()}"
        except (aiohttp.ClientError, OSError) as error:
            return f"{host.name}: {error!r}"

    async def _why_needed(self, host: NodeHost) -> str:
        try:
            return Redundancy(await self._statuses()).may_stop(host.name).reason
        except NoSuchNode as error:
            return str(error)

    async def _statuses(self) -> NodeStatuses:
        return await cluster_statuses(self._operator, [host.address for host in self.hosts])

    async def _messages(self) -> list[str]:
        """Return the problems and warnings that `raftlog status` prints."""
        statuses = await self._statuses()
        return [*filter(None, [cluster_problem(statuses)]), *cluster_warnings(statuses)]

    async def raftlog(self, *words: str) -> tuple[int, str]:
        """Run a command against the cluster, and return its exit code and output."""
        command = (
            sys.executable,
            "-m",
            "raftlog",
            *words,
            *(f"--node={host.address}" for host in self.hosts),
        )
        return await run_to_end(command, environment.inherited_variables())

    # -- kills

    def _reach(self, moment: Moment, hosts: Sequence[NodeHost]) -> None:
        """Schedule the kills that follow this moment of a restart."""
        for kill in self._step.kills if self._step else ():
            if (kill.moment, kill.ordinal) == (moment, self._moments[moment]):
                self._kills.append(asyncio.create_task(self._kill(kill, hosts)))
        self._moments[moment] += 1

    async def _kill(self, kill: Kill, hosts: Sequence[NodeHost]) -> None:
        if kill.moment == "crossing":
            # The log tells the moment, however busy the host is. A node that starts after the switch just serves.
            with hosts[0].program.log.open("rb") as log:
                log.seek(0, os.SEEK_END)
                text = b""
                while not _PREPARED.search(text := text + log.read()):  # noqa: ASYNC110 - a file sends no notification
                    await asyncio.sleep(_LOG_POLL_SECONDS)
        await asyncio.sleep(kill.delay)
        # While a single node moves, the old node runs too.
        victims = self._node_hosts if len(kill.victims) == len(self.hosts) else None
        for host in victims or [self.hosts[position] for position in kill.victims] or hosts:
            self._tally["kills"] += host.kill()
