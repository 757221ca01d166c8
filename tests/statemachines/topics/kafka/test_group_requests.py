"""Members of a Kafka consumer group that wait, are silent, or come too late."""

import threading

import pytest

from statemachines.topics.errors import Code
from tests.statemachines.topics.raw_client import Connection
from tests.support.polling import wait_until

pytestmark = pytest.mark.real

JOIN, HEARTBEAT, LEAVE, SYNC = 11, 12, 13, 14


def join_request(group, member="", session=300, rebalance=60_000):
    times = {"session_ms": session, "rebalance_ms": rebalance}
    protocols = {"protocol_type": "consumer", "protocols": [{"name": "range"}]}
    return {"group": group, "member": member, **times, **protocols}


def join(connection, group, member="", **times):
    member = member or request_member_id(connection, group)
    return connection.ask(JOIN, 5, join_request(group, member, **times))


def request_member_id(connection, group):
    """The id with which a new member is to join."""
    answer = connection.ask(JOIN, 5, join_request(group))
    assert answer["error"] == Code.MEMBER_ID_REQUIRED
    return answer["member"]


def send_heartbeat(connection, group, joined):
    request = {"group": group, "generation": joined["generation"], "member": joined["member"]}
    return connection.ask(HEARTBEAT, 3, request)["error"]


@pytest.mark.medium
def test_a_silent_member_is_removed(address):
    with Connection(address) as silent, Connection(address) as other:
        first = join(silent, "a")
        second = join(other, "a", session=60_000)  # is answered once the first was silent for too long
        assert (second["error"], second["generation"]) == (Code.NONE, first["generation"] + 1)
        assert [each["member"] for each in second["members"]] == [second["member"]]
        assert send_heartbeat(silent, "a", first) == Code.UNKNOWN_MEMBER_ID
        request = {"group": "a", "generation": second["generation"], "member": second["member"]}
        assert other.ask(SYNC, 3, request)["error"] == Code.NONE
        assert send_heartbeat(other, "a", second) == Code.NONE


@pytest.mark.medium
def test_a_member_that_does_not_rejoin_in_time_is_removed(address):
    with Connection(address) as busy, Connection(address) as other:
        first = join(busy, "b", session=60_000, rebalance=500)
        joined = threading.Event()

        def send_heartbeats():
            while not joined.wait(0.05):
                allowed = (Code.NONE, Code.REBALANCE_IN_PROGRESS, Code.UNKNOWN_MEMBER_ID)
                assert send_heartbeat(busy, "b", first) in allowed

        beating = threading.Thread(target=send_heartbeats)
        beating.start()
        second = join(other, "b", session=60_000, rebalance=500)
        joined.set()
        beating.join()
        assert [each["member"] for each in second["members"]] == [second["member"]]


@pytest.mark.medium
def test_members_waiting_for_a_rebalance_do_not_expire(address):
    with Connection(address) as leader, Connection(address) as other:
        first = join(leader, "c", session=60_000)
        waiting = threading.Thread(target=lambda: answers.append(join(other, "c", session=200)))
        answers = []
        waiting.start()
        wait_until(lambda: send_heartbeat(leader, "c", first) == Code.REBALANCE_IN_PROGRESS)
        waiting.join(1)  # five times as long as it may be silent
        assert waiting.is_alive()
        again = join(leader, "c", first["member"], session=60_000)
        waiting.join()
        assert len(again["members"]) == 2
        assert answers[0]["error"] == Code.NONE


def test_a_new_member_can_leave_before_all_have_joined(address):
    with Connection(address) as member, Connection(address) as new, Connection(address) as another:
        first = join(member, "d", session=60_000)
        id = request_member_id(new, "d")
        assert send_heartbeat(member, "d", first) == Code.NONE  # nobody joins before it has an id
        new.send(JOIN, 5, join_request("d", id, session=60_000))
        wait_until(lambda: send_heartbeat(member, "d", first) == Code.REBALANCE_IN_PROGRESS)
        leaving = {"group": "d", "members": [{"member": id}]}
        assert another.ask(LEAVE, 3, leaving)["members"][0]["error"] == Code.NONE
        again = join(member, "d", first["member"], session=60_000)
        assert [each["member"] for each in again["members"]] == [first["member"]]


def test_unknown_member_ids_are_refused(address):
    with Connection(address) as connection:
        assert join(connection, "e", "made up")["error"] == Code.UNKNOWN_MEMBER_ID
