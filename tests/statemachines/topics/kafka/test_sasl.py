"""Kafka clients log in by SASL with tokens of the access list; without a list, with any."""

import asyncio
import ssl
from struct import pack

import pytest

from raftlog.server.access import fingerprint
from statemachines.topics.errors import Code
from tests.statemachines.topics.kafka.secured_node import with_access_list
from tests.statemachines.topics.raw_client import Connection

pytestmark = pytest.mark.real

METADATA, HANDSHAKE, VERSIONS, CREATE, AUTHENTICATE = 3, 17, 18, 19, 36


def secured(directory, address):
    connection = Connection(address)
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
    connection.socket.settimeout(60)
    return connection


def log_in(connection, message, mechanism="PLAIN"):
    assert connection.ask(HANDSHAKE, 1, {"mechanism": mechanism})["error"] == Code.NONE
    return connection.ask(AUTHENTICATE, 2, {"message": message})


def may_create(connection, *names):
    topics = [{"name": name, "partitions": 1, "replicas": 1} for name in names]
    answer = connection.ask(CREATE, 4, {"topics": topics})
    return [each["error"] != Code.TOPIC_AUTHORIZATION_FAILED for each in answer["topics"]]


@pytest.mark.medium
async def test_a_token_gives_its_roles_to_its_connection_only(tmp_path):
    def use(address, revoke):
        with secured(tmp_path, address) as plain, secured(tmp_path, address) as bearer:
            assert log_in(plain, b"\0anyone\0checkout")["error"] == Code.NONE
            assert log_in(bearer, b"n,,\1auth=Bearer node\1\1", "OAUTHBEARER")["error"] == Code.NONE
            assert may_create(plain, "orders", "secret") == [True, False]
            assert may_create(bearer, "orders", "secret") == [True, True]
            with secured(tmp_path, address) as anonymous:
                assert anonymous.ask(VERSIONS, 3, {})["error"] == Code.NONE
                anonymous.send(METADATA, 8, {"topics": []})
                assert anonymous.ended()
            with secured(tmp_path, address) as large:
                large.socket.sendall(pack(">i", 1 << 20))
                assert large.ended()
            with secured(tmp_path, address) as bare:
                assert bare.ask(HANDSHAKE, 0, {"mechanism": "PLAIN"})["error"] == Code.NONE
                bare.socket.sendall(pack(">i", 6) + b"\0\0node")
                assert bare.bytes(4) == bytes(4)
                assert may_create(bare, "secret") == [True]
            revoke()
            plain.send(METADATA, 8, {"topics": []})
            assert plain.ended()

    await with_access_list(tmp_path, use)


@pytest.mark.medium
async def test_a_refused_client_is_told_why_and_has_no_second_try(tmp_path):
    refused = {
        b"\0node\0wrong": "does not have this token",
        b"\0node\0": "does not have this token",
        b"\0node\0" + fingerprint("node").encode(): "does not have this token",
        b"\0\0clerk": "only the role write:sql",
        b"node": "malformed SASL PLAIN message",
    }

    def use(address, _):
        for message, reason in refused.items():
            with secured(tmp_path, address) as connection:
                answer = log_in(connection, message)
                assert (answer["error"], reason in answer["message"]) == (
                    Code.SASL_AUTHENTICATION_FAILED,
                    True,
                )
                assert connection.ended()

    await with_access_list(tmp_path, use)


def test_other_mechanisms_and_other_orders_are_refused(address):
    with Connection(address) as connection:
        answer = connection.ask(HANDSHAKE, 1, {"mechanism": "SCRAM-SHA-256"})
        assert (answer["error"], answer["mechanisms"][0]) == (Code.UNSUPPORTED_SASL_MECHANISM, "PLAIN")
        assert connection.ended()
    with Connection(address) as connection:
        assert connection.ask(AUTHENTICATE, 1, {"message": b"\0\0a"})["error"] == Code.ILLEGAL_SASL_STATE
    with Connection(address) as connection:
        assert log_in(connection, b"\0any\0thing")["error"] == Code.NONE, "there is no access list"
        assert may_create(connection, "t") == [True]
        assert connection.ask(AUTHENTICATE, 1, {"message": b"\0\0a"})["error"] == Code.ILLEGAL_SASL_STATE


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # kafka-python's, when it reads its definitions
async def test_clients_produce_with_a_token_as_their_password(tmp_path):
    import aiokafka
    import confluent_kafka as confluent
    import kafka

    authority = str(tmp_path / "ca.pem")
    login = {"security_protocol": "SASL_SSL", "sasl_mechanism": "PLAIN", "sasl_plain_username": "shop"}

    async def by_aiokafka(address, token):
        context = ssl.create_default_context(cafile=authority)
        options = {**login, "sasl_plain_password": token, "ssl_context": context}
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=address, **options) as producer:
            return (await producer.send_and_wait("orders", b"tea")).offset

    def use(address, _):
        settings = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "ssl.ca.location": authority}
        settings |= {"bootstrap.servers": address, "sasl.username": "shop", "sasl.password": "checkout"}
        producer = confluent.Producer(settings)
        producer.produce("orders", b"tea")
        assert producer.flush(60) == 0
        assert asyncio.run(by_aiokafka(address, "checkout")) == 1
        options = {**login, "sasl_plain_password": "checkout", "ssl_cafile": authority}
        producer = kafka.KafkaProducer(bootstrap_servers=address, **options)
        try:
            assert producer.send("orders", b"tea").get(60).offset == 2
        finally:
            producer.close()

    await with_access_list(tmp_path, use)
