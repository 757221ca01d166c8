"""A connector copies events of every supported class, with the values that were emitted."""

import json
from dataclasses import dataclass
from pathlib import PurePosixPath

import pytest
from pydantic import BaseModel

from raftlog import Context, Event, Machine, OwnNode, command
from statemachines.topics.links.connect_schemas import encode_event, event_types
from statemachines.topics.links.event_source import _event_json
from tests.support.logs import Replica


class Model(BaseModel):
    crédito: int


@dataclass
class Cents:
    amount: int

    def __post_init__(self):
        self.amount *= 100


class Mixed(Event):
    data: bytes
    tags: set[str]
    path: PurePosixPath
    either: Model | Cents


@pytest.mark.parametrize(
    "event, fields",
    [
        (Model(crédito=7), {"crédito": 7}),
        (Cents(12), {"amount": 1200}),
        (
            Mixed(b"\xff", {"a"}, PurePosixPath("/x"), Model(crédito=7)),
            {"data": "/w==", "tags": ["a"], "path": "/x", "either": {"crédito": 7}},
        ),
    ],
)
def test_a_record_has_the_fields_of_its_event(event, fields):
    class Source(Machine, emits=[type(event)]):
        @command
        def send(self, context: Context) -> None:
            context.emit(event)

    replica = Replica(Source)
    replica.call(Source.send)
    (row,) = replica.applier.emitted
    assert json.loads(_event_json(OwnNode.event_decoder(type(event))(row.body))) == fields
    assert json.loads(encode_event("e", fields, event_types(type(event))))["payload"].keys() == fields.keys()
