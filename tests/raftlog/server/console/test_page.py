"""The sentences of the console, and the arguments of its forms, without a browser."""

from datetime import timedelta

import msgspec
import pytest

from raftlog import Kind, MachineError, Result, encode_call
from raftlog.admin import GroupStatus, StatusReply, Unreachable
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.core.entry import Command
from raftlog.machine.state_machine import MACHINE
from raftlog.pb.admin_pb2 import PeerProgress
from raftlog.server.console.cluster_page import _problems
from raftlog.server.console.log_entries import _outcome
from raftlog.server.console.machine_page import _arguments, forms_of
from raftlog.server.console.page import ConsolePage, explain
from statemachines.kv import KeyTooLong, KeyValue
from statemachines.sql.errors import SqlError
from statemachines.sql.machine import Sql
from statemachines.topics.errors import Code
from statemachines.topics.machine import Topics


class SoldOut(MachineError):
    pass


@pytest.mark.parametrize(
    "error, expected",
    [
        (KeyTooLong(2000, 1024), "The key is longer than 1024 bytes in UTF-8 (size: 2000)."),
        (SqlError("no such table: t", 0), "No such table: t."),
        (SoldOut(), "Sold out."),
        (SoldOut("no tea is left"), "No tea is left."),
    ],
)
def test_a_declared_error_is_a_sentence(error, expected):
    assert explain(error) == expected


class OwnTopics(Topics):
    console_view = "statemachines.kv.console:keys"


@pytest.mark.parametrize(
    "kind, call, returned, reason",
    [
        (Topics, encode_call(Topics.delete_group, "g"), Code.NONE, None),
        (Topics, encode_call(Topics.delete_group, "g"), Code.NON_EMPTY_GROUP, "Kafka error NON_EMPTY_GROUP."),
        (
            OwnTopics,
            encode_call(Topics.leave, "g", "m"),
            Code.UNKNOWN_MEMBER_ID,
            "Kafka error UNKNOWN_MEMBER_ID.",
        ),
        (Topics, encode_call(Topics.delete_offsets, "g", []), [0, 0], None),
        (
            Topics,
            encode_call(Topics.commit, "g", "m", 1, None, []),
            [0, Code.OFFSET_METADATA_TOO_LARGE],
            "Kafka error OFFSET_METADATA_TOO_LARGE for 1 of 2 partitions.",
        ),
        (Topics, encode_call(Topics.append, "t", 0, b""), 3, None),  # an offset
        (
            Sql,
            encode_call(Sql.execute_each, []),
            ["no such table: t"],
            "1 of 1 statements failed: no such table: t.",
        ),
    ],
)
def test_a_command_that_returns_an_error_is_shown_as_rejected(kind, call, returned, reason):
    command = Command(
        client_id=0, sequence=0, answered_below=0, machine=MACHINE, machine_version=1, body=call
    )
    outcome = _outcome(command, Result(Kind.OK, msgspec.msgpack.encode(returned)), kind)
    assert outcome == ({"outcome": "rejected", "reason": reason} if reason else {})


def test_an_empty_field_is_empty_text_and_only_null_deletes():
    form = forms_of(KeyValue)["set_if_version"]
    assert form.values({"value": ""}) == {"value": ""}
    assert form.values({"value": None}) == {"value": None}


def click(method, given, **typed):
    button = ConsolePage(None, {}, may_write=True).action("Run", "Run it?", method, given)
    return _arguments(method, forms_of(KeyValue)[method.name], button.action.given, typed)


@pytest.mark.parametrize("value", [b"dGVh", b"\xff", b""])
def test_a_button_passes_its_arguments_unchanged(value):
    given = {"value": value, "ttl": timedelta(minutes=1), "if_version": 2**60 + 1}
    assert click(KeyValue.put_with_ttl, given, key="dGVh") == ("dGVh", value, 60_000, 2**60 + 1)


@pytest.mark.parametrize(
    "given, problem",
    [
        ({}, "ttl: missing"),
        ({"ttl": 60}, "timedelta"),
        ({"ttl": "1s", "if_version": "1"}, "if_version: Expected"),
        ({"ttl": "1s", "size": 1}, "no parameter size"),
    ],
)
def test_a_button_with_invalid_arguments_is_rejected_when_clicked(given, problem):
    with pytest.raises(ValueError, match=problem):
        click(KeyValue.put_with_ttl, given, key="k", value="v")


def test_a_button_with_plain_json_arguments_is_rejected():
    with pytest.raises(ValueError, match="unknown field `value`"):
        _arguments(KeyValue.put, forms_of(KeyValue)["put"], '{"value": "dGVh"}', {"key": "k"})


@pytest.mark.parametrize(
    "voters, outgoing, down, expected",
    [
        ([1, 2, 3, 4, 5], [], [5], "1 more node may fail"),
        ([1, 2, 3, 4, 5], [], [4, 5], "No more nodes may fail"),
        ([1, 2, 3, 4], [], [4], "No more nodes may fail"),
        ([1, 2, 3], [], [5], "1 more node may fail"),
        ([1, 2, 3], [1, 2, 5], [5], "No more nodes may fail"),
        ([1, 2, 3], [], [2, 3, 4, 5], "Start those nodes again"),
    ],
)
def test_dead_nodes_are_named_with_how_many_more_may_fail(voters, outgoing, down, expected):
    members = [{"id": id, "name": f"n{id}", "client_address": f"host:{id}"} for id in range(1, 6)]
    answers = {}
    for id in range(1, 6):
        role = "leader" if id == 1 else "follower"
        group = GroupStatus(
            role=role, leader=1, term=1, voters=voters, outgoing=outgoing, members=members, machine="KeyValue"
        )
        group.why_not_counted = ""
        group.peers.extend(PeerProgress(id=peer) for peer in range(2, 6) if id == 1)
        reply = StatusReply(node_id=id, name=f"n{id}", groups=[group], serving=True)
        answers[f"host:{id}"] = Unreachable(f"host:{id}", "SETTINGS frame") if id in down else reply
    *named, tolerance = _problems(answers, group_views(answers.values()), Redundancy(answers).spare)
    assert [each.partition(".")[0] for each in named] == [f"n{id} does not respond" for id in down]
    assert tolerance.startswith(expected)
