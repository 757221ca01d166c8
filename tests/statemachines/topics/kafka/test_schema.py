"""Encoding and decoding the messages of Kafka's protocol; malformed ones take neither memory nor time."""

import re
from itertools import count, product
from struct import pack
from uuid import UUID

import pytest

from statemachines.topics.kafka.apis import APIS
from statemachines.topics.kafka.schema import Malformed, read_message, write_message
from statemachines.topics.kafka.unsupported_requests import HANDLERS as REFUSED
from tests.support import ROOT

EXAMPLE = "a:int16 gone:int8=-7@-1 b:string?@2+ c:[d:int64 e:[int32]]? f:bytes g:int32=-1"


def test_fields_that_a_version_or_message_lacks_have_their_defaults():
    message = {"a": 1, "gone": 2, "b": "x", "c": [{"d": 3, "e": [4, 5]}], "f": b"x"}
    for version, default in ((1, {"b": None}), (2, {"gone": -7})):
        into = bytearray()
        write_message(EXAMPLE, version, into, message)
        assert read_message(EXAMPLE, version, bytes(into), 0) == {**message, "g": -1, **default}


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\0",
        pack(">hi", 1, 1 << 30),
        pack(">hii", 1, 0, -7),
        pack(">hii", 1, 0, 1 << 30),
        b"\0\1\xff\xff",
    ],
)
def test_malformed_messages_are_refused(data):
    with pytest.raises(Malformed):
        read_message("a:int16 c:[d:int64] f:bytes", 0, data, 0)
    with pytest.raises(Malformed):
        read_message("s:string", 0, b"\0\1\xff", 0)


def test_tagged_fields_are_skipped():
    data = b"\2" + b"\2x" + b"\2\0\1a\x85\1\2bc" + b"\0\7" + b"\0"
    assert read_message("c:[s:string] a:int16", 0, data, 0, flexible=True) == {"c": [{"s": "x"}], "a": 7}


@pytest.mark.parametrize(
    "data",
    [b"", b"\0\0", b"\x80", b"\xff" * 9, b"\7x", b"\1", b"\1\1\0\7x", b"\1\xff\xff\xff\x7f",
     b"\x81\x80\2" + bytes(32769)],
    ids=lambda data: data[:9].hex(),
)  # fmt: skip
def test_malformed_flexible_messages_are_refused(data):
    with pytest.raises(Malformed):
        read_message("s:string", 0, data, 0, flexible=True)


def within(versions, version):
    """Whether versions such as `3`, `3-5`, `3+` or `none` have the version."""
    first, sign, last = re.fullmatch(r"(\d+)([-+]?)(\d*)|none", versions or "none").groups()
    return first is not None and int(first) <= version <= (version if sign == "+" else int(last or first))


def example(fields, version, numbers, nulls):
    """A message by Kafka's definition, with another value in every field; null in those at the depth `nulls`."""
    message = {}
    for field in fields:
        if within(field["versions"], version) and not within(field.get("taggedVersions"), version):
            kind, inner = field["type"].removeprefix("[]"), field.get("fields")
            value = example(inner, version, numbers, nulls - 1) if inner else plain(kind, next(numbers))
            value = value if kind == field["type"] else [value]
            is_null = nulls == 0 and within(field.get("nullableVersions"), version)
            message[field["name"]] = None if is_null else value
    return message


def plain(kind, number):
    others = {"string": "x" * (130 + number), "bytes": bytes(number), "records": bytes(number), "bool": True}
    return {**others, "uuid": UUID(int=number), "float64": number / 2}.get(kind, number)


def values(message):
    """The values of a message in their order, without their names."""
    if isinstance(message, dict | list):
        items = message.values() if isinstance(message, dict) else message
        return [each for item in items for each in values(item)]
    return [message.bytes if isinstance(message, UUID) else message]


def renamed(message, rename):
    if isinstance(message, dict):
        return {rename(name): renamed(value, rename) for name, value in message.items()}
    return [renamed(item, rename) for item in message] if isinstance(message, list) else message


def written_by_kafka_python(definition, version, message):
    from kafka.protocol.schemas import StructField

    flexible = within(definition["flexibleVersions"], version)
    struct = StructField({**definition, "type": definition["name"], "versions": "0+"})
    return bytes(
        struct.encode(
            renamed(message, StructField.underscore_name), version=version, compact=flexible, tagged=flexible
        )
    )


DEFINED = [key for key, api in APIS.items() if not api.name.endswith("GroupHeartbeat")]
"""kafka-python lacks the requests of the newer kinds of groups."""


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # kafka-python's, when it reads its definitions
@pytest.mark.parametrize("key", DEFINED, ids=lambda key: APIS[key].name)
def test_messages_are_as_kafka_defines_them(key):
    """kafka-python has Kafka's definitions. What it writes is read whole and written again to the same bytes."""
    from kafka.protocol import schemas

    api = APIS[key]
    for description, kind in ((api.request, "Request"), (api.response, "Response")):
        definition = schemas.load_json(api.name + kind)
        assert definition["apiKey"] == key
        assert within(definition["validVersions"], api.last)
        for version, nulls in product(
            range(api.first, api.last + 1), range(-1, 4 if kind == "Request" else 0)
        ):
            flexible = version >= api.flexible
            assert flexible == within(definition["flexibleVersions"], version), version
            message = example(definition["fields"], version, count(1), nulls)
            data = written_by_kafka_python(definition, version, message)
            read, again = read_message(description, version, data, 0, flexible=flexible), bytearray()
            write_message(description, version, again, read, flexible=flexible)
            assert again == data, (kind, version)
            remaining = iter(values(read))  # which has defaults for the fields of other versions between them
            assert all(value in remaining for value in values(message)), (kind, version)


def test_the_manual_has_the_versions_of_every_request():
    manual = (ROOT / "docs/topics.md").read_text()
    answered = {f"{api.name} {api.first}-{api.last}" for api in APIS.values() if api.name not in REFUSED}
    assert set(re.findall(r"[A-Z]\w+ \d+-\d+", manual)) == answered
