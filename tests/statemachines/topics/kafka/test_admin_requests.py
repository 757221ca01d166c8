"""What Kafka's admin clients ask for: topics with their settings and ids, groups, and what is not there."""

import time
from struct import pack

import pytest

from raftlog import Context
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka import unsupported_requests
from statemachines.topics.kafka.apis import APIS
from tests.statemachines.topics.machines import empty_topics
from tests.statemachines.topics.raw_client import Connection

pytestmark = pytest.mark.real

METADATA, COMMIT, COMMITTED, JOIN, GROUPS, VERSIONS, CREATE, DELETE = 3, 8, 9, 11, 16, 18, 19, 20
SETTINGS, SET, DELETE_OFFSETS = 32, 33, 47
OF_SCRIPTS = {
    "min.insync.replicas": "2",
    "compression.type": "gzip",
    "max.message.bytes": "10485760",
    "min.compaction.lag.ms": "60000",
    "unclean.leader.election.enable": "false",
    "segment.bytes": "1000",
    "message.timestamp.type": "CreateTime",
}


@pytest.fixture
def connection(address):
    with Connection(address) as found:
        yield found


def listed(settings):
    return [{"name": name, "value": value} for name, value in settings.items()]


def create(connection, name, settings=None, version=7, **more):
    topic = {"name": name, "partitions": 2, "replicas": -1, "settings": listed(settings or {}), **more}
    return connection.ask(CREATE, version, {"topics": [topic]})["topics"][0]


def describe(connection, kind, name):
    return connection.ask(SETTINGS, 4, {"resources": [{"kind": kind, "name": name}]})["resources"][0]


def given(answer):
    return {each["name"]: each["value"] for each in answer["settings"] if each["source"] == 1}


@pytest.mark.medium
def test_settings_that_scripts_send_are_kept_until_they_are_replaced(connection):
    assert given(create(connection, "scripted", OF_SCRIPTS)) == OF_SCRIPTS
    assert given(describe(connection, 2, "scripted")) == OF_SCRIPTS
    resource = {"kind": 2, "name": "scripted", "settings": listed({"flush.ms": "1"})}
    assert connection.ask(SET, 2, {"resources": [resource]})["resources"][0]["error"] == Code.NONE
    assert given(describe(connection, 2, "scripted")) == {"flush.ms": "1"}


@pytest.mark.medium
def test_settings_whose_promise_would_not_be_kept_are_refused(addresses):
    refused = {
        "min.insync.replicas": "3",
        "message.timestamp.type": "LogAppendTime",
        "flush.ms": "x" * 32_767,
    }
    with Connection(addresses[0]) as connection:
        for name, value in refused.items():
            answer = create(connection, "promising", {name: value}, version=4)
            assert (answer["error"], name in answer["message"]) == (Code.INVALID_CONFIG, True)
        assert create(connection, "promising", {"min.insync.replicas": "2"})["error"] == Code.NONE


def test_before_version_3_settings_are_refused_in_the_words_of_earlier_nodes():
    topics = empty_topics()
    topics.reach_version(2)
    known = (
        "cleanup.policy, retention.ms, retention.bytes, segment.bytes, segment.ms, max.message.bytes, "
        "delete.retention.ms, min.cleanable.dirty.ratio, compression.type, message.timestamp.type"
    )
    for name, reason in {
        "min.insync.replicas": f"there is no setting 'min.insync.replicas'; there are {known}",
        "compression.type": "compression.type is always 'producer' here, not '2'",
        "segment.bytes": "segment.bytes is a whole number from 1,048,576 to 9,223,372,036,854,775,807, not '2'",
    }.items():
        with pytest.raises(TopicsError) as refused:
            topics.create(Context(), "t", 1, {name: "2"})
        assert refused.value.reason == reason


def test_brokers_have_settings_and_groups_and_loggers_have_none(connection):
    found = {each["name"]: (each["value"], each["type"]) for each in describe(connection, 4, "1")["settings"]}
    assert (found["broker.id"], found["log.retention.ms"]) == (("1", 3), ("604800000", 5))
    assert [describe(connection, kind, "7")["error"] for kind in (4, 8, 32)] == [Code.INVALID_REQUEST] * 3


def test_replicas_may_be_assigned_to_brokers_that_are_there(connection):
    def assign(*pairs):
        assignments = [{"partition": at, "brokers": [broker]} for at, broker in pairs]
        answer = create(connection, "assigned", partitions=-1, assignments=assignments)
        return answer["error"], answer["partitions"]

    assert assign((0, 1), (2, 1)) == assign((0, 9)) == (Code.INVALID_REPLICA_ASSIGNMENT, -1)
    assert assign((1, 1), (0, 1), (2, 1)) == (Code.NONE, 3)


def test_an_id_stands_for_one_topic_and_not_for_the_next_of_its_name(connection):
    def by_id(key, version, id):
        return connection.ask(key, version, {"wanted": [{"id": id}]})["topics"][0]

    first = create(connection, "reborn")["id"]
    assert by_id(METADATA, 12, first)["name"] == "reborn"
    assert by_id(DELETE, 6, first)["error"] == Code.NONE
    second = create(connection, "reborn")["id"]
    assert by_id(METADATA, 12, first)["error"] == by_id(DELETE, 6, first)["error"] == Code.UNKNOWN_TOPIC_ID
    assert connection.ask(METADATA, 13, {"wanted": [{"name": "reborn"}]})["topics"][0]["id"] == second


def test_ids_and_absent_brokers_survive_a_snapshot():
    topics, restored = empty_topics(), empty_topics()
    topics.create(Context(index=7), "t", 1, {})
    topics.announce(5, "host", 1)
    topics.withdraw(5)
    restored.restore(topics.write(topics.capture()), topics.version)
    assert (restored.topics()[0].born, restored.brokers()[0].away) == (Context(index=7).identity, True)
    with pytest.raises(TopicsError, match="made again"):
        restored.delete_born("t", 6)


def test_kafkas_own_topics_are_not_made_by_asking(connection):
    answer = connection.ask(METADATA, 8, {"topics": ["__consumer_offsets"], "create": True})
    assert answer["topics"][0]["error"] == Code.INVALID_TOPIC_EXCEPTION


@pytest.mark.medium
def test_offsets_are_deleted_unless_a_member_reads_their_topic(connection):
    topics = [{"name": name, "partitions": [{"partition": 0}, {"partition": 1}]} for name in ("read", "left")]
    for topic in topics:
        create(connection, topic["name"])
    connection.ask(COMMIT, 9, {"group": "g", "topics": topics})
    subscription = pack(">hih4si", 0, 1, 4, b"read", -1)
    member = {"session_ms": 60_000, "protocol_type": "consumer"}
    connection.ask(
        JOIN, 3, {"group": "g", **member, "protocols": [{"name": "range", "metadata": subscription}]}
    )
    connection.ask(
        JOIN, 3, {"group": "garbled", **member, "protocols": [{"name": "range", "metadata": b"\0"}]}
    )

    wanted = [{"name": name, "partitions": [{"partition": 0}]} for name in ("read", "left", "none")]
    answer = connection.ask(DELETE_OFFSETS, 0, {"group": "g", "topics": wanted})
    codes = [topic["partitions"][0]["error"] for topic in answer["topics"]]
    assert codes == [Code.GROUP_SUBSCRIBED_TO_TOPIC, Code.NONE, Code.UNKNOWN_TOPIC_OR_PARTITION]
    (group,) = connection.ask(COMMITTED, 9, {"groups": [{"group": "g"}]})["groups"]
    assert {each["name"]: len(each["partitions"]) for each in group["topics"]} == {"read": 2, "left": 1}
    for name, code in {"garbled": Code.NON_EMPTY_GROUP, "none": Code.GROUP_ID_NOT_FOUND}.items():
        assert connection.ask(DELETE_OFFSETS, 0, {"group": name, "topics": wanted})["error"] == code

    def groups(**filters):
        return [each["group"] for each in connection.ask(GROUPS, 5, filters)["groups"]]

    connection.ask(COMMIT, 0, {"group": "idle", "topics": topics})
    assert (groups(states=["empty"]), groups(types=["consumer"])) == (["idle"], [])
    assert groups(states=["CompletingRebalance"], types=["Classic"]) == ["g", "garbled"]


@pytest.mark.medium
def test_every_request_that_is_named_is_answered_in_every_version(address):
    """With the defaults of all fields."""
    for key, api in APIS.items():
        for version in range(api.first, api.last + 1):
            with Connection(address) as connection:
                answer = connection.ask(key, version, {"acks": 1})
            if api.name.endswith("GroupHeartbeat"):
                assert answer["error"] == Code.UNSUPPORTED_VERSION
    assert set(unsupported_requests.HANDLERS) < {api.name for api in APIS.values()}


@pytest.mark.slow
def test_librdkafka_gives_up_on_what_is_not_there(address):
    import confluent_kafka as kafka
    from confluent_kafka import admin

    brokers = {"bootstrap.servers": address, "log_level": 0}
    client = admin.AdminClient(brokers)
    topic = admin.ResourceType.TOPIC, "t", admin.ResourcePatternType.LITERAL
    acl = admin.AclBinding(*topic, "User:a", "*", admin.AclOperation.READ, admin.AclPermissionType.ALLOW)
    with pytest.raises(kafka.KafkaException, match="access list"):
        client.create_acls([acl])[acl].result(60)
    consumer = kafka.Consumer({**brokers, "group.id": "new", "group.protocol": "consumer"})
    try:
        consumer.subscribe(["t"])
        ends = time.monotonic() + 60
        while (message := consumer.poll(1)) is None:
            assert time.monotonic() < ends, "it waits in silence"
        assert message.error().code() == kafka.KafkaError._FATAL
    finally:
        consumer.close()
