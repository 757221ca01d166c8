"""The outbox against a model of lists, with a snapshot after each step."""

from random import Random

import pytest

from raftlog.machine.builtin import outbox as module
from raftlog.machine.builtin.outbox import Declaration, Outbox
from raftlog.machine.builtin.tables import Tables
from raftlog.machine.event import Emitted, Position


@pytest.mark.parametrize("seed", range(5))
def test_the_queues_equal_a_model(seed, monkeypatch):
    monkeypatch.setattr(module, "_CHUNK_BYTES", 200)
    monkeypatch.setattr(module, "MAX_BACKLOG_BYTES", 1000)
    random, outbox = Random(seed), Outbox()
    queues, kinds, declared, keys = {}, {}, [], {}
    for index in range(1, 200):
        name = random.choice("abc")
        queue = queues.get(name, [])
        match random.choice(["emit"] * 5 + ["declare", "acknowledge", "skip", "remove"]):
            case "emit":
                kind, body = random.choice("XY"), bytes(random.choice((0, 0, 300)))
                outbox.add_events([Emitted(index, 0, 0, kind, "", body)], index)
                for each, events in queues.items():
                    events += [(index, len(body))] * (kind in kinds[each])
            case "declare":
                declared = random.sample("abc", random.randrange(4))
                for each in declared:
                    kinds[each] = random.choice(("X", "Y", "XY"))
                    queues.setdefault(each, [])
                outbox.declare(
                    f"cluster {index}", [Declaration(each, tuple(kinds[each]), 6) for each in declared]
                )
            case "acknowledge":
                outbox.acknowledge(name, Position(until := random.randrange(index)))
                queue[:] = [event for event in queue if event[0] > until]
            case "skip" if queue:
                key = outbox.next_event(name, 0).key
                assert [outbox.skip(key), outbox.skip(key)] == [True, False]
                del queue[0]
            case "remove":
                is_removable = name in queues and name not in declared
                assert outbox.remove(name) == (len(queues.pop(name)) if is_removable else None)
        chunks, tables = list(outbox.write(outbox.capture())), Tables()
        outbox = tables.outbox
        assert list(tables.restore([b"sessions", *chunks])) == [b"sessions"]
        statuses = list(outbox.statuses(index, index, 0))
        assert {each.name: (each.backlog, each.position) for each in statuses} == {
            each: (len(events), f"{events[0][0]}.0.0" if events else "") for each, events in queues.items()
        }
        full = [
            each
            for each, events in queues.items()
            if len(events) >= 6 or sum(64 + size for _, size in events) >= 1000
        ]
        assert outbox.full == next(iter(full), "")
        for each in statuses:
            assert not each.key or keys.setdefault((each.name, each.position), each.key) == each.key
    assert len(set(keys.values())) == len(keys) > 5
