"""Which topics and consumer groups a call of `Topics` touches: for roles such as `write:topics/orders`."""

from collections.abc import Mapping, Sequence
from typing import Any

from statemachines.topics.link_state import EventsLink, Link
from statemachines.topics.machine import Topics

GROUP = "group:"
"""Before the name of a consumer group, as in `write:topics/group:billing`. No topic has a colon in its name."""
TRANSACTION = "transaction:"
"""Before a transactional id."""

_TOPIC_ARGUMENTS: Mapping[object, tuple[str, str]] = {
    **dict.fromkeys((Topics.create, Topics.extend, Topics.configure, Topics.delete), ("write", "name")),
    **dict.fromkeys((Topics.may_create, Topics.may_extend, Topics.may_configure), ("read", "name")),
    **dict.fromkeys((Topics.append, Topics.delete_records), ("write", "topic")),
    Topics.delete_born: ("write", "name"),
    **dict.fromkeys((Topics.offset_since, Topics.latest, Topics.producers), ("read", "topic")),
}
"""The role that a method needs, and its argument that names the topic."""
_GROUP_ROLES: Mapping[object, str] = {
    **dict.fromkeys((Topics.join, Topics.sync, Topics.leave, Topics.delete_group), "write"),
    **dict.fromkeys(
        (Topics.committed, Topics.unstable, Topics.phase, Topics.standing, Topics.check_member), "read"
    ),
}


def part_roles(method: object, arguments: Mapping[str, Any]) -> Sequence[tuple[str, ...]] | None:
    """See `Machine.part_roles`. Methods that a subclass adds or overrides need a role for the whole machine."""
    if method in (Topics.brokers, Topics.new_producer):
        return []
    if method in _GROUP_ROLES:
        return [(_GROUP_ROLES[method], GROUP + arguments["group"])]
    if method in _TOPIC_ARGUMENTS:
        role, argument = _TOPIC_ARGUMENTS[method]
        return [(role, topic_part(arguments[argument]))]
    if method in (Topics.read, Topics.read_committed):
        return [("read", topic_part(part.topic)) for part in arguments["parts"]]
    if method is Topics.commit:
        topics = [("read", topic_part(each.topic)) for each in arguments["offsets"]]
        return [("write", GROUP + arguments["group"]), *topics]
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
    """Those for both ends: the nodes do its work without asking again."""
    other = ("read" if isinstance(link, EventsLink) else "write", "", link.machine)
    return [("read", topic_part(link.topic)), ("write", topic_part(link.written)), other]


def _transaction_roles(method: object, arguments: Mapping[str, Any]) -> list[tuple[str, str]] | None:
    if method is Topics.abort_transaction:
        return [("write", TRANSACTION + arguments["id"])]
    if method is Topics.transactions and arguments["ids"] is not None:
        return [("read", TRANSACTION + id) for id in arguments["ids"]]
    if method in (Topics.init_transactions, Topics.end_transaction):
        others = []
    elif method in (Topics.add_to_transaction, Topics.check_producer):
        others = [("write", topic_part(topic)) for topic, _ in arguments["places"]]
    elif method is Topics.commit_in_transaction:
        others = [("read", topic_part(each.topic)) for each in arguments["offsets"]]
        others.append(("write", GROUP + arguments["reader"].group))
    else:
        return None
    return [("write", TRANSACTION + arguments["claim"].id), *others]


def topic_part(name: str) -> str:
    """The part that a topic is. One that is named like a group or an id stands for the whole machine."""
    return "" if name.startswith((GROUP, TRANSACTION)) else name
