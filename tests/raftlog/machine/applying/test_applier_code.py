"""The applier runs an entry only under the code that the log names, and only on a state with the log's digests."""

import pytest

from jepsen_like.sim.machines.journals import Journals
from raftlog.core.deployment import MARK, Marked, Record, Switch, encode_record
from raftlog.core.digests import have_same_results
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import OtherCode, ReplayDiffers
from raftlog.machine.calls import encode_call
from raftlog.machine.seal import SealAction, SealChange
from raftlog.shards.dividing.children import Division
from tests.raftlog.deploy.support import ENVIRONMENT, Dearer, Till
from tests.support.codes import code_named
from tests.support.logs import Log, feed, sessionless, snapshot

OLD, NEW = code_named("Till"), code_named("Dearer")
PAY = sessionless(encode_call(Till.pay))


def switch(log: Log, code, marked=None):
    return log.no_op(encode_record(Switch(marked, (), code)))


def test_the_state_reaches_other_code_only_as_a_snapshot_right_before_a_switch():
    log, old, new = Log(), Applier(Till, code=OLD), Applier(Dearer, code=NEW)
    feed(old, [switch(log, OLD), log.entry(PAY)])
    too_early = snapshot(old)
    feed(old, [log.entry(PAY), log.no_op(MARK)])
    switch(log, NEW, old.gate.marked)
    log.entry(PAY)

    with pytest.raises(OtherCode):
        new.apply(log.entries[0])
    new.restore(too_early)
    with pytest.raises(OtherCode):
        new.apply(log.entries[2])
    with pytest.raises(OtherCode) as refusal:
        old.apply(log.entries[4])
    assert refusal.value.needed == NEW

    new.restore(snapshot(old))
    feed(new, log.entries[4:])
    assert new.machine.fees == [1, 1, 2]


def test_a_record_stops_a_replay_whose_state_differs(monkeypatch):
    log, lived, replayed = Log(), Applier(Till, code=OLD), Applier(Till, code=OLD)
    feed(lived, [switch(log, OLD), log.entry(PAY), log.no_op(MARK)])
    record = log.no_op(encode_record(Record(lived.gate.marked, ())))
    lived.apply(record)
    monkeypatch.setitem(ENVIRONMENT, "tax", 7)
    feed(replayed, log.entries[:-1])
    assert have_same_results(replayed.digest, lived.gate.marked.results), "no result shows the difference"
    with pytest.raises(ReplayDiffers):
        replayed.apply(record)
    replayed.gate.checks_digests_after = record.index
    replayed.apply(record)


def test_children_differ_if_a_switch_comes_between_two_divisions_of_a_sealed_state():
    log, parent = Log(), Applier(Journals, code=OLD)
    parent.apply(log.entry(sessionless(encode_call(Journals.append, "a", "b"))))
    parent.apply(log.entry(SealChange(SealAction.SEAL, cluster=1, attempt=1).command))
    assert parent.seal is not None
    digests = set()
    for _ in range(3):
        first, _ = Division({0: 1, 1: 2}, 2).of_snapshot(parent, snapshot(parent))
        digests.add(first.digest)
        parent.apply(switch(log, OLD))
    assert len(digests) == 3


def test_a_state_restored_at_a_mark_is_checked_with_its_own_digest():
    log, lived, lagging = Log(), Applier(Till, code=OLD), Applier(Till, code=OLD)
    feed(lived, [switch(log, OLD), log.no_op(MARK), log.entry(PAY), log.no_op(MARK)])
    feed(lagging, log.entries[:2])
    lagging.restore(snapshot(lived))
    with pytest.raises(ReplayDiffers):
        lagging.apply(log.no_op(encode_record(Record(Marked(4, lived.digest ^ 1), ()))))
