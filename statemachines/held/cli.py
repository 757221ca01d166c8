"""`raftlog lock`: runs a command on one host at a time, like a distributed `flock`, or shows a lock's holder."""

import errno
import os
import shutil
import signal
from contextlib import ExitStack, suppress
from typing import NoReturn

import click

from raftlog import BlockingClient, CallError, Invocation
from raftlog.extend import Seconds, printable
from statemachines.held.acquisition import LockRequest
from statemachines.held.block import TTL, held
from statemachines.held.command_runner import CommandOutcome, run_command, signal_handlers
from statemachines.held.errors import LockBusy, LockLost
from statemachines.held.guard import LEFTOVERS_ADVICE, STOP_LINGER
from statemachines.held.holders import Holder, holder_of, watch_holder
from statemachines.held.leftovers import leftovers_notice, leftovers_of
from statemachines.lock import Locks

EXIT_LOCK_LOST = 75
"""The exit code when the command was terminated because the lock was lost: EX_TEMPFAIL from sysexits.h."""
_NOT_RUNNABLE, _NOT_FOUND = 126, 127
_GRACE_SHARE = 0.2
_SESSION_TTL = 30.0
"""Seconds after which a killed waiter drops out of the lock's queue."""

_EPILOG = """
Exit codes: the exit code of COMMAND, or 128 + N if signal N killed it; 1 (see -E) if the lock was not free; 75 if
the lock was lost; 126 or 127 if COMMAND cannot be run or was not found. Codes 1 to 4 with a message from raftlog
mean the same as for other raftlog commands, and COMMAND was not run.

Signals: SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1, SIGUSR2, SIGWINCH, SIGALRM, SIGPWR and real-time signals reach
COMMAND and its children in the same process group once. After COMMAND has exited, they reach all leftover processes.
COMMAND runs in your process group, so terminals, pipelines and job control work as usual. If the lock is taken away,
or `raftlog lock` or its guard process is killed with SIGKILL, all processes are killed at once. If both are killed
together, only the first process of COMMAND is killed. Outside Linux, `raftlog lock` waits for processes that keep
an inherited pipe open or that it sees in `ps` once a second, and can kill only those that it has seen.

The lease: renewals begin after 20% of --ttl. If none succeeds, a guard process sends SIGTERM after 70% and SIGKILL
after 90%, even if `raftlog lock` is suspended. It cannot kill another user's processes (sudo), or those that a service
starts for you (docker run).

Leftover processes: two seconds after COMMAND has exited, `raftlog lock` names the processes that it still waits for,
and so does --show on every host. They are published as the value of a second lock, raftlog/leftovers/TOKEN.

\b
Differences from flock:
- COMMAND must follow `--`, and --timeout is not the same as -w.
- -x and -e are accepted. -s, -u, -F, --verbose and locks on a file
  descriptor are not supported.
- It returns only when all leftover processes have exited, even those that
  closed their descriptors. Use -o for daemons.
- It forwards signals instead of dying of them. After SIGTERM, SIGINT or
  SIGQUIT, it ends leftover processes (see --linger). After Ctrl-C, it dies
  of SIGINT once COMMAND has exited.
- SIGKILL also kills COMMAND, and the lock is free when the lease expires.
- A suspended job (Ctrl-Z) is ended after 50 to 70% of --ttl.
- It reports a missing COMMAND before waiting, and not with exit code 69.
- It names the holder of a busy lock. With -E 0, it does so only if the
  holder's COMMAND has exited and leftover processes keep the lock.
- COMMAND gets the default action for SIGPIPE and SIGXFSZ, even if the
  caller ignores them.
"""


class _Failed(click.ClickException):
    """An error of `raftlog lock` with a custom exit code."""

    def __init__(self, sentence: str, code: int) -> None:
        super().__init__(sentence)
        self.exit_code = code  # type: ignore[misc]


class _Signalled(BaseException):
    """Raised by a signal that arrives while no command is running, so that cleanup leaves the lock's queue."""


class _WithCommand(click.Command):
    """A click command that requires `--` before COMMAND. In `lock NAME echo -n`, the `-n` would be misread."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        after = tuple(args[args.index("--") + 1 :]) if "--" in args else ()
        rest = super().parse_args(ctx, args)
        if not ctx.resilient_parsing and ctx.params["command"] != after:
            raise click.UsageError("write the lock's name and the flags, then --, then the command", ctx)
        return rest


def _seconds(*names: str, help: str, default: float | None = None) -> click.Option:
    duration = Seconds(0, allow_inf=True, destructive=True)
    return click.Option(names, type=duration, default=default, show_default=True, help=help)


@click.command(
    cls=_WithCommand,
    epilog=_EPILOG,
    params=[
        click.Option(
            ["-n", "--no-wait", "--nonblock", "--nb"],
            is_flag=True,
            help="Give up at once if the lock is held.",
        ),
        click.Option(
            ["-c", "--command", "script"], metavar="TEXT", help="Run TEXT with $SHELL -c, instead of COMMAND."
        ),
        # As in `flock`, where exclusive locks are the default too.
        click.Option(["-x", "-e", "--exclusive"], is_flag=True, hidden=True, expose_value=False),
        _seconds("-w", "--wait", help="Give up after this long.  [default: wait for ever]"),
        click.Option(
            ["-E", "--conflict-exit-code"],
            type=click.IntRange(0, 255),
            metavar="CODE",
            default=1,
            show_default=True,
            help="The exit code for giving up; with 0 only leftover processes are reported.",
        ),
        _seconds(
            "--at-least", default=0, help="Keep the lock this long even if COMMAND ends earlier; for cron."
        ),
        _seconds("--ttl", default=TTL, help="The lease: how long a dead holder keeps others waiting."),
        _seconds(
            "--grace",
            help="Time from SIGTERM to SIGKILL when the lease expires, up to a third of --ttl."
            "  [default: a fifth of --ttl]",
        ),
        _seconds(
            "--linger",
            help="How long processes may outlive COMMAND before they get SIGTERM."
            f"  [default: no limit; {STOP_LINGER:g} s after SIGTERM or Ctrl-C]",
        ),
        click.Option(
            ["-o", "--close"],
            is_flag=True,
            help="Release the lock when COMMAND exits, and let daemons that it started run on.",
        ),
    ],
)
@click.argument("name")
@click.argument("command", nargs=-1, metavar="[-- COMMAND...]")
@click.option("--value", help="What --show prints for this holder, such as its address.  [default: host:pid]")
@click.option("--show", is_flag=True, help="Print who holds the lock, and run nothing.")
@click.option("--watch", is_flag=True, help="Print the holder whenever it changes, until interrupted.")
@click.pass_obj
def lock(
    raftlog: Invocation,
    name: str,
    command: tuple[str, ...],
    script: str | None,
    no_wait: bool,
    wait: float | None,
    conflict_exit_code: int,
    at_least: float,
    ttl: float,
    grace: float | None,
    linger: float | None,
    close: bool,
    value: str | None,
    show: bool,
    watch: bool,
) -> int:
    """Run a command on one host at a time.

    Waits for the lock NAME, runs COMMAND, and returns its exit code. COMMAND finds the fencing token in
    RAFTLOG_LOCK_TOKEN and the lock's name in RAFTLOG_LOCK_NAME. The lock is held until every process that COMMAND
    started has exited. If the lease cannot be renewed, these processes are terminated before the lease expires, and
    the exit code is 75.

    For a service under systemd, set Restart=always, and KillMode=mixed so that COMMAND gets SIGTERM only once. For a
    cron job, choose an --at-least that is longer than the difference between the hosts' start times, and shorter than
    the job's period. A run that fails is not retried on another host.

    \b
    A service:   raftlog lock scheduler -- python scheduler.py
    A cron job:  raftlog lock reports -n -E 0 --at-least 50s -- python reports.py
    """
    if script is not None:
        if command:
            raise click.UsageError("give either -c or a command after --")
        command = (os.environ.get("SHELL") or "/bin/sh", "-c", script)
    if bool(command) == (show or watch):
        raise click.UsageError("give either a command after --, or one of --show and --watch")
    if no_wait and wait is not None:
        raise click.UsageError("give either --no-wait or --wait")
    if close and linger is not None:
        raise click.UsageError("give either --close or --linger")
    timeout = 0 if no_wait else wait
    try:
        LockRequest(name=name, value=value or "", ttl=ttl, timeout=timeout, at_least=at_least)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if not command:
        return _watch(raftlog, name) if watch else _show(raftlog, name)
    grace = _GRACE_SHARE * ttl if grace is None else grace
    if not 0 <= grace <= ttl / 3:
        raise click.UsageError(
            f"--grace is 0 to a third of --ttl, which is {ttl:g} s: raise --ttl for a longer one"
        )
    if shutil.which(command[0]) is None:  # fail now, not after waiting for the lock
        _raise_not_runnable(
            command[0], errno.EACCES if "/" in command[0] and os.path.exists(command[0]) else errno.ENOENT
        )

    # The guard process stops the command if the lock is lost, so `held` need not interrupt this thread.
    outcome = None
    try:
        with (
            signal_handlers((signal.SIGTERM, signal.SIGHUP, signal.SIGINT), _raise_signalled),
            raftlog.connect(Locks, session_ttl=_SESSION_TTL) as client,
            ExitStack() as waiting,
        ):
            waiting.enter_context(raftlog.waiting(f"the lock {name} is not free yet"))
            try:
                with (
                    held(
                        client,
                        name,
                        ttl=ttl,
                        timeout=timeout,
                        value=value,
                        at_least=at_least,
                        interrupt=False,
                    ) as hold,
                    leftovers_notice(client, hold.token, ttl) as publish,
                ):
                    waiting.close()
                    outcome = run_command(
                        command, hold, grace=grace, linger=linger, close=close, on_leftovers=publish
                    )
            except LockBusy as busy:
                return _give_up(client, busy, conflict_exit_code)
    except LockLost as lost:
        if outcome is None or outcome.overdue:
            raise _Failed(f"{lost}; {_describe_outcome(outcome)}", EXIT_LOCK_LOST) from None
        click.echo(printable(f"raftlog: {lost}; the command had ended by itself"), err=True)
    except _Signalled as signalled:
        if signalled.args[0] == signal.SIGINT:
            return raftlog.die_of_sigint()
        if outcome is None:
            return 128 + int(signalled.args[0])
    if outcome.interrupted and outcome.code is not None and not outcome.overdue:
        return raftlog.die_of_sigint()
    return _exit_code(outcome, name, command[0])


def _give_up(client: BlockingClient, busy: LockBusy, code: int) -> int:
    """Report a busy lock. With the code 0, report only leftover processes, which may block a job for ever."""
    sentence, leftovers = f"{busy}; the command was not run", ""
    with suppress(CallError):
        if holder := holder_of(client, busy.name):
            leftovers = leftovers_of(client, holder.token)
    if leftovers:
        sentence += f". The holder's command has exited, and left {leftovers} behind. {LEFTOVERS_ADVICE}"
    if code:
        raise _Failed(sentence, code) from None
    if leftovers:
        click.echo(printable(f"raftlog: {sentence}"), err=True)
    return 0


def _exit_code(outcome: CommandOutcome, name: str, program: str) -> int:
    if outcome.start_error:
        _raise_not_runnable(program, outcome.start_error)
    if outcome.overdue:
        raise _Failed(
            f"the lease of the lock {name!r} was not renewed in time; {_describe_outcome(outcome)}",
            EXIT_LOCK_LOST,
        )
    if outcome.code is None:
        raise _Failed(
            f"the process that guards the command has died; {_describe_outcome(outcome)}", EXIT_LOCK_LOST
        )
    return outcome.code


def _describe_outcome(outcome: CommandOutcome | None) -> str:
    if outcome is None or not outcome.pid:
        return "the command was not run"
    return "the command was ended" + (f": sent SIGKILL to {outcome.killed}" if outcome.killed else "")


def _raise_not_runnable(program: str, number: int) -> NoReturn:
    code = _NOT_FOUND if number == errno.ENOENT else _NOT_RUNNABLE
    raise _Failed(f"{program!r} cannot be run: {os.strerror(number)}", code)


def _raise_signalled(number: int) -> None:
    raise _Signalled(number)


def _show(raftlog: Invocation, name: str) -> int:
    with raftlog.connect(Locks) as client:
        holding = client.call(Locks.holding, name)
        leftovers = "" if holding.lease is None else leftovers_of(client, holding.lease.token)
    fields, text = _describe(name, Holder.of(holding))
    if leftovers:
        fields["leftovers"] = leftovers
        text += f", whose command has exited and left {printable(leftovers)} behind"
    waiting = f"; {holding.waiting} waiting" if holding.waiting else ""
    raftlog.answer({**fields, "waiting": holding.waiting}, text + waiting)
    return 0


def _watch(raftlog: Invocation, name: str) -> int:
    with raftlog.connect(Locks) as client:
        for holder in watch_holder(client, name):
            raftlog.answer(*_describe(name, holder))
    return 0


def _describe(name: str, holder: Holder | None) -> tuple[dict[str, object], str]:
    if holder is None:
        return {"name": name, "holder": None, "token": None}, "not held"
    fields = {"name": name, "holder": holder.value, "token": holder.token}
    return fields, f"held by {printable(holder.value)} with token {holder.token}"
