"""A replica of the key-value store, its model, and generated operations."""

from random import Random
from typing import Any

import msgspec

from raftlog import encode_call
from raftlog.extend import decode_result
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.timer_table import command_to_fire
from raftlog.machine.state_machine import SESSIONS
from statemachines import kv
from statemachines.kv import Delete, DeletePrefix, Get, Increment, KeyValue, Put, Scan
from tests.support.logs import Log, numbered, open_session, sessionless


class SmallSlices(KeyValue):
    _reclaimed_per_command = 2


class Replica:
    """An applier with a session, and the view of a subscriber that knows only `Changed`."""

    def __init__(self, machine: type[KeyValue] = SmallSlices) -> None:
        self.log, self.applier = Log(), Applier(machine)
        self.session, self.sequence = open_session(self.log, self.applier), 0
        self.subscriber: dict[str, bytes] = {}
        self.changes: list[kv.Changed] = []

    def apply(self, *commands: Any, step: int = 10) -> list[Any]:
        results = self.applier.apply(self.log.entry(*commands, step=step))
        for row in self.applier.emitted:
            if row.kind == "Changed":
                change = msgspec.msgpack.decode(row.body, type=kv.Changed)
                assert not self.changes or change.version > self.changes[-1].version
                self.changes.append(change)
                if change.value is None:
                    del self.subscriber[change.key]
                else:
                    self.subscriber[change.key] = change.value
        return results

    def call(self, method: Any, *args: Any, **kwargs: Any) -> Any:
        body = encode_call(method, *args, **kwargs)
        if method.call.is_query:
            return decode_result(method, self.applier.query(body))
        self.sequence += 1
        return decode_result(method, *self.apply(numbered(self.session, self.sequence, body)))

    def fire_timers(self, step: int = 10) -> bool:
        due = self.applier.timers.due_by(self.applier.log_time + step, 256)
        assert all(result.kind == 0 for result in self.apply(*map(command_to_fire, due), step=step))
        return bool(due)

    def end_session(self) -> None:
        self.apply(sessionless(encode_call(Sessions.close, self.session), machine=SESSIONS))
        self.session, self.sequence = open_session(self.log, self.applier), 0

    def state(self) -> list[bytes]:
        return list(self.applier.machine.write(self.applier.machine.capture()))

    def restart(self) -> None:
        before = self.state()
        self.applier.restore(list(self.applier.write(self.applier.capture())))
        assert self.state() == before


Model = dict[str, tuple[bytes, object]]
"""The value of each key, and what the key ends with: None, "ttl", "session" or a lease."""


def random_key(random: Random, longest: int = 3) -> str:
    return "".join(random.choices("ab/\U0010ffff", (4, 3, 3, 1), k=random.randint(0, longest)))


def random_put(random: Random, leases: list[int]) -> Put:
    ends: list[Any] = [{}, {}, {"ttl": "1s"}, {"session": True}, *({"lease": lease} for lease in leases)]
    return Put(random_key(random), random.choice((b"1", b"-7", b"22", b"x")), **random.choice(ends))


def random_operation(random: Random, leases: list[int]) -> kv.Operation:
    key, prefix = random_key(random), random_key(random, 2)
    scan = Scan(prefix, random.choice((None, key)), random.randint(1, 5))
    options = [
        random_put(random, leases),
        Delete(key),
        DeletePrefix(prefix),
        Increment(key, 3),
        Get(key),
        scan,
    ]
    return random.choices(options, (6, 1, 1, 2, 1, 2))[0]  # type: ignore[return-value]


def run_on_model(model: Model, operation: kv.Operation, tested: str | None = None) -> object:
    """Run an operation of a transaction whose condition tests the key `tested`."""
    match operation:
        case Put(key, value, None, None, False) if key == tested and key in model:
            model[key] = value, model[key][1]
            return None
        case Put(key, value, ttl, lease, session):
            model[key] = value, "ttl" if ttl else "session" if session else lease
            return None
        case Delete(key):
            return int(model.pop(key, None) is not None)
        case DeletePrefix(prefix):
            return len([model.pop(key) for key in list(model) if key.startswith(prefix)])
        case Increment(key, by):
            value, end = model.get(key, (b"0", None))
            model[key] = b"%d" % (int(value) + by), end
            return int(value) + by
        case Get(key):
            return model.get(key, (None,))[0]
        case Scan(prefix, after, limit):
            keys = sorted(key for key in model if key.startswith(prefix) and (after is None or key > after))
            return [(key, model[key][0]) for key in keys[:limit]]
