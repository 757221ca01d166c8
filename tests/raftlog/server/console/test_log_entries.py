"""The console's newest entries say what has happened, in the user's words."""

from raftlog.core.deployment import MARK, Code, Record, Switch, encode_record, encode_table_limit
from raftlog.core.entry import COMPARE, NEW_HISTORY, Command, EntryKind, create_entry, encode_commands
from raftlog.core.ids import EntryId
from raftlog.machine.builtin.tables import TABLES
from raftlog.machine.typed_machine import machine_methods
from raftlog.machine.values.serialization import encode_result
from raftlog.server.console.log_entries import entry_rows
from statemachines.kv import KeyValue

SWITCH = encode_record(Switch(None, (), Code("shop:Shop", "1f2e")))


def rows_of(*entries, kind=EntryKind.NO_OP):
    """Return the rows of consecutive entries, given as (term, payload), oldest first."""
    made = [
        create_entry(group=0, at=EntryId(term=term, index=index), kind=kind, log_time=0, payload=payload)
        for index, (term, payload) in enumerate(entries, 5)
    ]
    return entry_rows(made, {}, KeyValue, 30)[::-1]


def test_only_the_first_entry_of_a_term_is_an_election():
    others = (
        COMPARE,
        MARK,
        encode_record(Record(None, ())),
        encode_table_limit(2**20),
        encode_table_limit(0),
        SWITCH,
    )
    rows = rows_of((1, NEW_HISTORY), *((1, payload) for payload in others), (2, b""), (4, SWITCH))
    assert [row["text"] for row in rows] == [
        "a leader begins term 1",
        *["the nodes compare their states"] * 3,
        "scarce disk space limits the state to 1.0 MiB",
        "the state may grow again",
        "code is deployed: shop:Shop (1f2e)",
        "a leader begins term 2",
        "a leader begins term 4",
        "code is deployed: shop:Shop (1f2e)",
    ]
    assert [row["text"] for row in rows_of((3, COMPARE))] == ["the nodes compare their states"]


def test_every_internal_command_is_described_without_its_arguments():
    commands = [
        Command(0, 0, 0, machine=number, machine_version=1, body=encode_result([name, False, 3600000]))
        for number, table in TABLES.items()
        for name, method in machine_methods(type(table.make(None))).items()
        if table.is_internal(name) and not method.call.is_query
    ]
    rows = rows_of((1, encode_commands(commands)), kind=EntryKind.COMMANDS)
    assert rows[0]["text"] == "a client opens a session"
    assert [row for row in rows if not row.get("internal") or "3600000" in row["text"]] == []
