"""Every field of a node's status is written to the protobuf reply, also after one is renamed."""

from raftlog.server.monitoring.status import status_reply
from tests.raftlog.server.sample_status import NODE


def test_every_field_of_a_status_is_written() -> None:
    reply = status_reply(NODE)
    (group,) = reply.groups
    absent = {"restored", "load"}  # a member that has just started has neither
    for message in (
        reply,
        group,
        group.deployment,
        group.members[2],
        *group.peers,
        *reply.machines,
        *reply.archives,
        *reply.handlers,
        *reply.conditions,
        reply.start,
        reply.direct,
        reply.retention,
    ):
        written = {field.name for field, _ in message.ListFields()}
        assert {field.name for field in message.DESCRIPTOR.fields} - written <= absent, (
            message.DESCRIPTOR.name
        )
    assert (group.decided_index, group.peers[0].match, group.peers[0].next) == (3, 4, 5)
