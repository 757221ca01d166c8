"""`python -m bench.apply`: CPU time per command to apply, validate and update metrics, without disk or network."""

import time
from collections.abc import Callable, Iterator

import click

from bench import yardstick_wire
from bench.yardstick_machine import Put, YardstickStore
from raftlog.core.entry import Command, Entry, EntryKind, create_entry, decode_commands, encode_commands
from raftlog.core.ids import META_GROUP, EntryId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import MACHINE, SESSIONS
from raftlog.node.metrics import GroupCounts, Histogram, ResultCounts
from raftlog.util.clock import SystemClock
from statemachines.kv import KeyValue

_KEYS = 10_000
_ENTRIES = 256
_VALUE = b"x" * 128
_CONFIRMATION_LAG = 512
"""Number of commands whose results the clients have not yet confirmed, over all sessions."""


def entries(per_entry: int, sessions: int, count: int = _ENTRIES) -> list[Entry]:
    """Build a log: one entry that opens the sessions, then `count` entries of puts that use the sessions
    round-robin.
    """
    opening = Command(0, 0, 0, SESSIONS, 1, encode_call(Sessions.open))
    built_entries = [_command_entry(1, [opening] * sessions)]
    sent = 0
    for index in range(2, count + 2):
        commands = []
        for _ in range(per_entry):
            body = encode_call(KeyValue.put, f"key-{sent * 7919 % _KEYS:06d}", _VALUE)
            if sessions:
                turn, client = sent // sessions + 1, 1 << 16 | sent % sessions
                below = max(1, turn - _CONFIRMATION_LAG // sessions)
                commands.append(Command(client, turn, below, MACHINE, 1, body))
            else:
                commands.append(Command(0, 0, 0, MACHINE, 1, body))
            sent += 1
        built_entries.append(_command_entry(index, commands))
    return built_entries


def _command_entry(index: int, commands: list[Command]) -> Entry:
    at = EntryId(1, index)
    payload = encode_commands(commands)
    return create_entry(group=META_GROUP, at=at, kind=EntryKind.COMMANDS, log_time=index, payload=payload)


def time_applying(per_entry: int, sessions: int, *, decoded: bool) -> Iterator[float]:
    """Yield the microseconds per command to apply each entry, after a warm-up.

    With `decoded`, decoding is not timed, as on a leader, which already has the decoded commands.
    """
    applier = Applier(KeyValue, clock=SystemClock().monotonic)
    for number, entry in enumerate(entries(per_entry, sessions)):
        commands = decode_commands(entry.payload) if decoded else None
        began = time.thread_time_ns()
        applier.apply(entry, commands)
        took = time.thread_time_ns() - began
        if number > _ENTRIES // 4:
            yield took / per_entry / 1000


def time_checking(per_entry: int) -> Iterator[float]:
    """Yield the microseconds per command to validate a batch before it enters the log."""
    applier = Applier(KeyValue)
    for entry in entries(per_entry, 1)[1:]:
        commands = decode_commands(entry.payload)
        began = time.thread_time_ns()
        applier.checks.rejections(commands)
        yield (time.thread_time_ns() - began) / per_entry / 1000


def time_yardstick(per_entry: int) -> Iterator[float]:
    """Yield the microseconds per command that the yardstick's state machine needs for each batch of puts."""
    store = YardstickStore()
    bodies = [yardstick_wire.encode(Put(f"key-{n * 7919 % _KEYS:06d}", _VALUE)) for n in range(_KEYS)]
    for start in range(_ENTRIES):
        batch = [bodies[(start * per_entry + n) % _KEYS] for n in range(per_entry)]
        began = time.thread_time_ns()
        for body in batch:
            store.apply(body)
        yield (time.thread_time_ns() - began) / per_entry / 1000


def time_counting(per_entry: int) -> Iterator[float]:
    """Yield the microseconds per command that a leader and two followers together spend on metrics."""
    clock, answers, syncs = SystemClock().monotonic, ResultCounts(), Histogram()
    groups = [GroupCounts() for _ in range(3)]
    results = [Result(Kind.OK, b"")] * per_entry
    for index in range(1, 20 * _ENTRIES):
        began = time.thread_time_ns()
        groups[0].count_proposed(index, per_entry, clock())
        for group in groups:
            syncs.observe(0.001)
            group.count_committed(index, clock())
            group.count_applied(index, per_entry, clock())
        answers.add(results)
        yield (time.thread_time_ns() - began) / per_entry / 1000


MEASURES: dict[str, Callable[[], Iterator[float]]] = {
    "the yardstick's machine": lambda: time_yardstick(128),
    "128 commands, no session": lambda: time_applying(128, 0, decoded=True),
    "128 commands of one session": lambda: time_applying(128, 1, decoded=True),
    "the same, decoding the entry": lambda: time_applying(128, 1, decoded=False),
    "128 commands of 128 sessions": lambda: time_applying(128, 128, decoded=True),
    "1 command of one session": lambda: time_applying(1, 1, decoded=True),
    "asking about 128 commands": lambda: time_checking(128),
    "counting 512 commands": lambda: time_counting(512),
    "counting 64 commands": lambda: time_counting(64),
}
"""The measurements by label. Each function yields the microseconds per command of many batches."""


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
def main(rounds: int) -> None:
    """Measure the CPU time per command of 128-byte puts into a key-value store, on one thread.

    The minimum is the cost of the code alone; the median includes noise from other processes.
    """
    taken: dict[str, list[float]] = {name: [] for name in MEASURES}
    for _ in range(rounds):
        for name, measure in MEASURES.items():
            taken[name] += measure()
    click.echo(f"{'microseconds per command':<32}{'least':>8}{'median':>8}")
    for name, samples in taken.items():
        samples.sort()
        click.echo(f"{name:<32}{samples[0]:>8.2f}{samples[len(samples) // 2]:>8.2f}")


if __name__ == "__main__":
    main()
