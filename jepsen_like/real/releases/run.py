"""One rehearsal of releases, from the first start to the report."""

import asyncio
import shutil
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Any

import aiohttp
import msgspec

from jepsen_like.real.rehearsal.program import TIME_LIMIT
from jepsen_like.real.rehearsal.report import Violation
from jepsen_like.real.releases.hosts import ACCOUNTS, Host
from jepsen_like.real.releases.model import Call, Model, Statement
from jepsen_like.real.releases.plan import Release, Step, generate_steps, removes_field
from jepsen_like.real.releases.rollout import Rollout
from jepsen_like.real.trial import Outcome
from raftlog.admin import Operator

_PAGE_ROWS = 2_000
_MAX_FAULTS = 5


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """What to rehearse. The seed fixes the releases and the kills, but not the timing of the processes."""

    count: int
    seed: int
    kill: bool = False
    sizes: tuple[int, ...] = (3, 1)
    """The numbers of nodes of the clusters, which run one after another and share the releases evenly."""


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a rehearsal of releases."""

    options: Options
    outcome: Outcome
    seconds: float
    tally: dict[str, int]
    """How often each thing has happened: releases, their changes and methods, kills, and the outcomes of calls."""
    failure: str = ""
    """The step and what went wrong, followed by the status and the ends of the logs."""


async def rehearse(options: Options, directory: Path, progress: Callable[[str], None]) -> Report:
    """Run the releases until one fails.

    The folder of a cluster in the absolute `directory` is kept only if it has failed.
    """
    began, failure = time.monotonic(), ""
    tally: Counter[str] = Counter()
    async with (
        Operator(tls=False) as operator,
        aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=TIME_LIMIT / 3)) as http,
    ):
        for position, nodes in enumerate(options.sizes):
            count = len(range(position, options.count, len(options.sizes)))
            steps = generate_steps(
                Random(f"{options.seed} {nodes}"), nodes=nodes, count=count, kill=options.kill
            )
            (folder := directory / f"cluster-of-{nodes}").mkdir()
            cluster = _Cluster(Rollout(folder, nodes, operator, http, tally), http, tally, options)
            if failure := await cluster.run(list(steps), progress):
                break
            shutil.rmtree(folder)
    outcome: Outcome = "failed" if failure else "invalid" if options.kill and not tally["kills"] else "passed"
    seconds = round(time.monotonic() - began, 1)
    return Report(
        options=options, outcome=outcome, seconds=seconds, tally=dict(sorted(tally.items())), failure=failure
    )


class _Cluster:
    """Releases the application on one cluster, and checks all accounts after each release."""

    def __init__(
        self, rollout: Rollout, http: aiohttp.ClientSession, tally: Counter[str], options: Options
    ) -> None:
        self._rollout = rollout
        self._http = http
        self._tally = tally
        self._options = options
        self._model = Model()
        self._release = Release()
        """The release that is in force between two steps."""
        self._clients: dict[Host, Release] = {}
        """The clients that run."""
        self._client_starts = 0
        self._journal = rollout.clients[0].directory.parent / "journal.jsonl"
        self._journal.touch()
        self._journal_offset = 0

    async def run(self, steps: Sequence[Step], progress: Callable[[str], None]) -> str:
        """Run the steps, and describe the failure, if there is any."""
        cluster = f"cluster of {len(self._rollout.hosts)}"
        doing = f"{cluster}, first start"
        try:
            self._model.allow(self._release, time.monotonic())
            await self._rollout.form()
            await self._start_client(self._release)
            for step in steps:
                began = time.monotonic()
                doing = f"{cluster}, release {step.release.number}: {step}"
                await self._release_once(step)
                self._count(step)
                done = f"{self._tally['releases']}/{self._options.count}"
                progress(f"{done} {doing} ({time.monotonic() - began:.1f} s)")
            doing = f"{cluster}, last check"
            await self._finish()
        except Violation as violation:
            _, status = await self._rollout.raftlog("status")
            logs = [
                f"the log of {host.name} ends:\n{host.program.last_words()}"
                for host in self._rollout.all_hosts
            ]
            return "\n\n".join([f"{doing}\n{violation}", status, *logs])
        finally:
            await self._rollout.close()
            self._tally.update(f"calls {call.outcome}" for call in self._model.calls)
        return ""

    def _count(self, step: Step) -> None:
        self._tally.update(["releases", f"method {step.method}"])
        if step.goes_back:
            self._tally["undone renames"] += 1
            return
        self._tally.update(f"change {change}" for change in step.changes)
        self._tally.update(
            f"renamed {place}" for place, number in step.release.renames if number == step.release.number
        )

    async def _release_once(self, step: Step) -> None:
        await self._rollout.check(step.release)
        self._rollout.begin(step)
        if step.clients == "first":
            await self._use_client(step.release)
        elif step.clients == "both":
            await self._start_client(step.release)
        if step.method != "canary":
            await self._deploy(step.release, step)
        else:
            base = self._release
            if len(step.order) == 1:
                await self._deploy(step.release, step)
            else:
                # One node of three must not bring its release into force, so the model does not allow that release.
                await self._rollout.deploy(step.release, "rolling", step.order[:1])
            await self._wait_for_traffic()
            # Going back removes any field that the canary has added to results, so the canary's client goes first.
            if step.clients == "first" or removes_field(step.release, base):
                await self._use_client(base)
            await self._deploy(base, step)
        await self._wait_for_traffic()
        await self._use_client(self._release)
        await self._audit()

    async def _deploy(self, release: Release, step: Step) -> None:
        self._model.allow(release, time.monotonic())
        # An entry that commits only after all nodes have stopped has no node left that could run it exactly.
        if self._options.kill or (step.method == "at-once" and len(step.order) > 1):
            self._model.allow_helper(self._release, release, time.monotonic())
        await self._rollout.deploy(release, step.method, step.order)
        self._model.complete(release, time.monotonic())
        self._release = release

    async def _use_client(self, release: Release) -> None:
        """Stop the clients of other releases, and start a client of this release unless one runs."""
        for client in [client for client, own in self._clients.items() if own != release]:
            await client.stop()
            del self._clients[client]
        if not self._clients:
            await self._start_client(release)

    async def _start_client(self, release: Release) -> None:
        client = next(host for host in self._rollout.clients if host not in self._clients)
        client.install(release)
        self._clients[client] = release
        self._client_starts += 1
        run = f"{self._options.seed}.{self._client_starts}"
        client.arguments = ["-m", "django", "traffic", str(self._journal), run]
        client.arguments += [",".join(self._rollout.addresses), ",".join(ACCOUNTS)]
        await client.start()
        await self._wait_for_traffic()

    async def _wait_for_traffic(self) -> None:
        """Wait for a new result from each client and account, so that the model sees which release is in force."""
        began = time.monotonic()
        silent = {(account, release.code) for account in ACCOUNTS for release in self._clients.values()}

        async def why_silent() -> str:
            calls = self._read_journal()
            silent.difference_update(
                (call.account, call.code) for call in calls if call.outcome == "ok" and call.began > began
            )
            return ", ".join(f"{account} from the code {code}" for account, code in sorted(silent))

        await self._rollout.until("a call succeeds for each account", why_silent)

    async def _finish(self) -> None:
        """Stop the load, and check that every timer and every event gets its turn."""
        statements: list[Statement] = []

        async def why_unfinished() -> str:
            statements[:] = await self._audit()
            return "; ".join([text for each in statements for text in Model.outstanding(each)][:_MAX_FAULTS])

        await asyncio.gather(*(client.stop() for client in self._clients))
        await self._rollout.until("the timers and the handler have finished", why_unfinished)
        for statement in statements:
            for kind, times in self._model.count_crossings(statement).items():
                self._tally[f"{kind} across a rename"] += times
        await asyncio.gather(*(host.stop() for host in self._rollout.hosts))

    async def _audit(self) -> list[Statement]:
        statements = [await self._read_statement(account) for account in ACCOUNTS]
        self._read_journal()
        faults = [fault for each in statements for fault in self._model.check(each, self._release)]
        if not self._options.kill:
            faults += [
                f"a call that uses nothing new did not succeed: {call}"
                for call in self._model.calls
                if call.is_patient and call.error
            ]
        for host in self._rollout.all_hosts:
            if (
                host.program.log.exists()
                and "Traceback (most recent call last)" in host.program.log.read_text(errors="replace")
            ):
                faults.append(f"{host.program.log} has a traceback")
        if faults:
            raise Violation("\n".join([f"{len(faults)} faults, beginning with:", *faults[:_MAX_FAULTS]]))
        return statements

    async def _read_statement(self, account: str) -> Statement:
        requested = time.monotonic()
        url = f"http://{self._rollout.hosts[0].http}/machines/{account.partition('/')[0]}/v1/page"
        rows: list[dict[str, Any]] = []
        while True:
            arguments = {"account": account, "start": len(rows), "limit": _PAGE_ROWS}
            try:
                async with self._http.post(url, json=arguments) as response:
                    if response.status != 200:
                        raise Violation(f"{account} cannot be read: {await response.text()}")
                    page = (await response.json())["result"]
            except (aiohttp.ClientError, OSError) as error:
                raise Violation(f"{account} cannot be read: {error!r}") from None
            rows += page["entries"]
            if len(page["entries"]) < _PAGE_ROWS:
                return Statement(account=account, requested=requested, totals=page["account"], rows=rows)

    def _read_journal(self) -> list[Call]:
        """Record the journal's new lines in the model, and return them."""
        with self._journal.open("rb") as journal:
            journal.seek(self._journal_offset)
            text = journal.read()
        text = text[: text.rfind(b"\n") + 1]
        self._journal_offset += len(text)
        calls = msgspec.json.Decoder(Call).decode_lines(text)
        for call in calls:
            self._model.record(call)
        return calls
