"""Maps each call of `Topics` and `RecordGroup` to the roles that it requires, such as `write:topics/orders`.

A role can be limited to one part of the state machine: a topic, a consumer group or a transactional id.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from statemachines.topics.link_state import EventsLink, Link
from statemachines.topics.machine import Topics
from statemachines.topics.record_group import RecordGroup

GROUP = "group:"
"""The prefix of a consumer group in a role, as in `write:topics/group:billing`. Topic names have no colons."""
TRANSACTION = "transaction:"
"""The prefix of a transactional id in a role."""

_TOPIC_ARGUMENTS: Mapping[object, tuple[str, str]] = {
    **dict.fromkeys((Topics.create, Topics.extend, Topics.configure, Topics.delete), ("write", "name")),
    **dict.fromkeys((Topics.may_create, Topics.may_extend, Topics.may_configure), ("read", "name")),
    **dict.fromkeys((Topics.append, Topics.delete_records), ("write", "topic")),
    **dict.fromkeys((Topics.may_delete_records, RecordGroup.may_delete_records), ("write", "topic")),
    Topics.delete_born: ("write", "name"),
    **dict.fromkeys((Topics.offset_since, Topics.latest, Topics.producers), ("read", "topic")),
    **dict.fromkeys((RecordGroup.append, RecordGroup.delete_records), ("write", "topic")),
    **dict.fromkeys((RecordGroup.offset_since, RecordGroup.latest, RecordGroup.producers), ("read", "topic")),
}
"""For each method on one topic: the required role, and the name of the argument that holds the topic."""
_GROUP_ROLES: Mapping[object, str] = {
    **dict.fromkeys((Topics.join, Topics.sync, Topics.leave, Topics.delete_group), "write"),
    **dict.fromkeys(
        (
            Topics.committed,
            Topics.unstable,
            Topics.phase,
            Topics.standing,
            Topics.check_member,
            Topics.has_restoring_offsets,
        ),
        "read",
    ),
}


def part_roles(method: object, arguments: Mapping[str, Any]) -> Sequence[tuple[str, ...]] | None:
    """Return the roles that a call requires, or None if it needs a role for the whole state machine.

    Methods that a subclass adds or overrides always get None. See `Machine.part_roles`.
    """
    if method in (Topics.brokers, Topics.record_groups, Topics.new_producer):
        return []
    if method in _GROUP_ROLES:
        return [(_GROUP_ROLES[method], GROUP + arguments["group"])]
    if method in _TOPIC_ARGUMENTS:
        role, argument = _TOPIC_ARGUMENTS[method]
        return [(role, topic_part(arguments[argument]))]
    if method in (Topics.read, Topics.read_committed, RecordGroup.read, RecordGroup.read_committed):
        return [("read", topic_part(part.topic)) for part in arguments["parts"]]
    if method is Topics.commit:
        topics = [("read", topic_part(commit.topic)) for commit in arguments["offsets"]]
        return [("write", GROUP + arguments["group"]), *topics]
    if method is Topics.reset_offsets:
        return [("write", GROUP + arguments["group"]), ("read", topic_part(arguments["topic"]))]
    if method is Topics.delete_offsets:
        topics = [("read", topic_part(topic)) for topic, _ in arguments["places"]]
        return [("write", GROUP + arguments["group"]), *topics]
    if method is Topics.topics and arguments["names"] is not None:
        return [("read", topic_part(name)) for name in arguments["names"]]
    if method is Topics.groups and arguments["names"] is not None:
        return [("read", GROUP + name) for name in arguments["names"]]
    if method is Topics.add_link:
        return _link_roles(arguments["link"])
    if method is Topics.remove_link and arguments["written"] is not None:
        return [("write", topic_part(arguments["written"]))]
    if method is Topics.links and arguments["topic"] is not None:
        return [("read", topic_part(arguments["topic"]))]
    return _transaction_roles(method, arguments)


def _link_roles(link: Link) -> list[tuple[str, ...]]:
    """Return the roles for both ends of a link. The nodes later run the link without further access checks."""
    other_end_role = ("read" if isinstance(link, EventsLink) else "write", "", link.machine)
    return [("read", topic_part(link.topic)), ("write", topic_part(link.written)), other_end_role]


def _transaction_roles(method: object, arguments: Mapping[str, Any]) -> list[tuple[str, str]] | None:
    if method is Topics.abort_transaction:
        return [("write", TRANSACTION + arguments["id"])]
    if method is Topics.transactions and arguments["ids"] is not None:
        return [("read", TRANSACTION + id) for id in arguments["ids"]]
    if method in (Topics.init_transactions, Topics.end_transaction):
        others = []
    elif method in (Topics.add_to_transaction, Topics.add_written_partitions, Topics.check_producer):
        others = [("write", topic_part(topic)) for topic, _ in arguments["places"]]
    elif method is Topics.commit_in_transaction:
        others = [("read", topic_part(commit.topic)) for commit in arguments["offsets"]]
        others.append(("write", GROUP + arguments["reader"].group))
    else:
        return None
    return [("write", TRANSACTION + arguments["claim"].id), *others]


def topic_part(name: str) -> str:
    """Return the part name of a topic in a role.

    A name that looks like a group or a transactional id maps to "", which requires a role for the whole state
    machine.
    """
    return "" if name.startswith((GROUP, TRANSACTION)) else name
