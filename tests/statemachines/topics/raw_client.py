"""A Kafka client for tests that sends single requests, also malformed ones."""

import socket
from struct import pack, unpack

from statemachines.topics.kafka.apis import APIS
from statemachines.topics.kafka.schema import read_message, write_message


def through_wire(key, version, message, *, is_answer=False):
    """A request as a node reads it, or an answer as a client does: with all fields of the version."""
    description = APIS[key].response if is_answer else APIS[key].request
    into, flexible = bytearray(), version >= APIS[key].flexible
    write_message(description, version, into, message, flexible=flexible)
    return {**read_message(description, version, bytes(into), 0, flexible=flexible), "version": version}


class Connection:
    """Sends requests by hand."""

    def __init__(self, address):
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)), timeout=120)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, key, version, message):
        flexible = version >= APIS[key].flexible
        body = bytearray(pack(">hhih", key, version, 7, -1) + b"\0" * flexible)
        write_message(APIS[key].request, version, body, message, flexible=flexible)
        self.socket.sendall(pack(">i", len(body)) + body)

    def bytes(self, size):
        found = b""
        while len(found) < size:
            more = self.socket.recv(size - len(found))
            assert more, "the connection has ended"
            found += more
        return found

    def answer(self, key, version):
        (size,) = unpack(">i", self.bytes(4))
        api = APIS[key]
        at = 4 + api.has_tagged_response_header(version)
        return read_message(api.response, version, self.bytes(size), at, flexible=version >= api.flexible)

    def ask(self, key, version, message):
        self.send(key, version, message)
        return self.answer(key, version)

    def ended(self):
        try:
            return self.socket.recv(1) == b""
        except ConnectionResetError:
            return True


PRODUCE, FETCH, METADATA, COORDINATOR, VERSIONS, CREATE = 0, 1, 3, 10, 18, 19


def produce(connection, topic, records):
    topics = [{"name": topic, "partitions": [{"partition": 0, "records": records}]}]
    (answer,) = connection.ask(PRODUCE, 8, {"acks": -1, "topics": topics})["topics"]
    return answer["partitions"][0]


def fetch(topic, offset=0, most=1 << 20):
    part = {"partition": 0, "offset": offset, "max_bytes": most}
    return {"max_bytes": most, "topics": [{"name": topic, "partitions": [part]}]}
