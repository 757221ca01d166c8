"""`KeyValue.keep_keys`: the children of a store behave like the undivided store."""

import pytest

from raftlog import encode_call, shard_of_key
from raftlog.checks.command_log import START, entry_for
from raftlog.core.entry import Command, encode_commands
from raftlog.extend import NotDivisible, decode_result
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.timer_table import command_to_fire
from raftlog.machine.routing.split_risks import BOUND_SESSIONS
from raftlog.machine.state_machine import MACHINE, SESSIONS
from raftlog.shards.checks.division import dry_run_division
from raftlog.shards.dividing.children import Division
from statemachines.kv import HistoryLimits, KeyValue, Put

CHILDREN = {shard: shard + 1 for shard in range(6)}
KEYS = [f"{kind}/{number}" for kind in ("plain", "ttl", "session", "bulk") for number in range(12)]


class Store(KeyValue):
    _reclaimed_per_command = 3


def apply(applier, command, time=START):
    return applier.apply(entry_for(applier, applier.applied.index + 1, time, encode_commands([command])))[0]


def call(applier, method, *arguments, session=0, machine=MACHINE):
    body = encode_call(method, *arguments)
    if method.call.is_query:
        return decode_result(method, applier.query(body))
    return decode_result(method, apply(applier, Command(session, int(session > 0), 0, machine, 1, body)))


def divide(parent):
    children = [Applier(Store, group=group) for group in CHILDREN.values()]
    for state in Division(CHILDREN, 6).of_snapshot(parent, list(parent.write(parent.capture()))):
        children[state.group - 1].restore(state.pieces)
    return children


def filled_store():
    parent = Applier(Store)
    call(parent, Store.keep_history, HistoryLimits())
    call(parent, Store.set_store_quota, 1 << 20)
    session = call(parent, Sessions.open, machine=SESSIONS)
    call(parent, Store.put_many, [Put(key, b"old") for key in KEYS])
    puts = [Put(key, b"new", ttl="500ms" if key[0] in "tb" else None, session=key[0] == "s") for key in KEYS]
    call(parent, Store.put_many, puts, session=session)
    call(parent, Store.delete_prefix, "bulk/")
    call(parent, Store.put, "bulk/3", b"again")
    call(parent, Store.erase_history, "plain/1")
    return parent, session


def test_keys_keep_their_versions_expiry_and_history():
    children = divide(parent := filled_store()[0])
    for key in KEYS:
        for method in (Store.get_entry, Store.key_history):
            assert call(children[shard_of_key(key, 6)], method, key) == call(parent, method, key)
    whole, parts = call(parent, Store.store_usage), [call(child, Store.store_usage) for child in children]
    assert sum(part.keys for part in parts) == whole.keys
    # The erasure counts in every child, and the session in each child that has some of its keys.
    with_session = {shard_of_key(key, 6) for key in KEYS if key[0] == "s"}
    assert sum(part.bytes for part in parts) == whole.bytes + 5 * 120 + (len(with_session) - 1) * 800
    assert sum(part.history.bytes for part in parts) == whole.history.bytes
    assert {part.quota for part in parts} == {1 << 20}
    report = dry_run_division(parent, CHILDREN, 6, ())
    assert (report.problem, report.warnings) == ("", (str(BOUND_SESSIONS),))


def test_ttls_sessions_and_a_pending_bulk_deletion_remove_each_key_once():
    (parent, session), removed = filled_store(), []
    for child in divide(parent):
        call(child, Sessions.close, session, machine=SESSIONS)
        while True:
            removed += [event.key for event in child.emitted if event.kind == "Changed"]
            if not (due := child.timers.due_by(START + 10**6, 1)):
                break
            apply(child, command_to_fire(due[0]), START + 10**6)
    assert sorted(removed) == sorted(key for key in KEYS if key[0] != "p" and key != "bulk/3")


def test_a_store_with_a_lease_is_rejected_until_the_lease_ends():
    lease = call(parent := Applier(Store), Store.grant_lease, "1s")
    with pytest.raises(NotDivisible, match="revoke the leases"):
        divide(parent)
    call(parent, Store.revoke_lease, lease)
    assert len(divide(parent)) == 6
