"""Generated classes and commands, against a reference that rolls back by deep copies."""

import copy
import random
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from raftlog import Context, encode_call
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import verify_snapshot
from raftlog.machine.result import Kind
from raftlog.machine.tracking.containers import Tracked
from raftlog.machine.tracking.state import tracked_state
from raftlog.machine.tracking.value_tree import nodes_in
from tests.raftlog.machine.tracking.generated import describe
from tests.raftlog.machine.tracking.scripts import contents, generate_class, run_script
from tests.raftlog.machine.tracking.support import Rejected
from tests.support.logs import Log, sessionless, snapshot
from tests.support.seeds import few

ENDINGS = ["return"] * 8 + ["error", "fault", "query", "query", "mistype", "share"]


def assert_tracks_exactly_its_nodes(machine, types):
    stored = tracked_state(machine).nodes
    nodes = list(nodes_in(tuple(getattr(machine, name) for name in types)))
    assert len(set(map(id, nodes))) == len(nodes)
    assert all(map(stored.holds, nodes))
    assert stored.objects.keys() == {id(node) for node in nodes if not isinstance(node, Tracked)}
    assert stored._guards.keys() <= stored.objects.keys()
    assert not stored.log.writes


@pytest.mark.parametrize("seed", few(range(300), 8, sample=40))
def test_a_watched_query_is_outdated_by_every_change_of_its_attribute(seed):
    rng = random.Random(seed)
    cls, types, _ = generate_class(rng, table_chance=1)
    log, applier = Log(), Applier(cls)
    tracker = applier.track_reads()

    def watch(name):
        return tracker.run(name, lambda: applier.query(encode_call(cls.read, name)), 1 << 20)

    for _ in range(20):
        before = {name: watch(name) for name in types}
        assert not tracker.pop_outdated()
        applier.apply(log.entry(sessionless(encode_call(cls.change, rng.randrange(1 << 30), "return"))))
        outdated = tracker.pop_outdated()
        assert {name for name in types if watch(name) != before[name]} <= set(outdated)


@pytest.mark.parametrize("seed", few(range(1500), 12, sample=80))
def test_every_call_matches_a_reference_and_a_restored_replica_matches_the_original(seed):
    rng = random.Random(seed)
    cls, types, initialize = generate_class(rng)
    initialize(reference := SimpleNamespace())
    log, faults = Log(), []
    original, restored, plain = Applier(cls, on_fault=faults.append), Applier(cls), cls()

    @contextmanager
    def savepoint():
        before = copy.deepcopy(vars(reference))
        try:
            yield
        except Rejected:
            vars(reference).update(before)
            raise

    for _ in range(40):
        call, ending = rng.randrange(1 << 30), rng.choice(ENDINGS)
        if ending == "query":  # which runs on one replica only
            run_script(scratch := copy.deepcopy(reference), types, random.Random(call), None, depth=2)
            expected = describe([getattr(scratch, name) for name in types])
            assert cls.look.call.decode_result(original.query(encode_call(cls.look, call)).body) == expected
            assert plain.look(call) == expected
        else:
            entry = log.entry(sessionless(encode_call(cls.change, call, ending)))
            [result] = original.apply(entry)
            assert restored.apply(entry) == [result]
            assert result.kind is {"return": Kind.OK, "error": Kind.ERROR}.get(ending, Kind.FAULT), faults[
                -1:
            ]
            if ending == "return":
                run_script(reference, types, random.Random(call), savepoint)
                plain.change(Context(), call, ending)
            else:
                with pytest.raises(Rejected if ending == "error" else TypeError):
                    plain.change(Context(), call, ending)
        for machine in (original.machine, restored.machine, plain):
            assert contents(machine, types) == contents(reference, types)
            assert_tracks_exactly_its_nodes(machine, types)
        assert restored.digest == original.digest
        chunks = snapshot(original)
        assert b"".join(snapshot(restored)) == b"".join(chunks)
        if rng.random() < 0.3:
            verify_snapshot(original.rebuild, lambda chunks=chunks: chunks, original.machine)
            restored.restore(chunks)
