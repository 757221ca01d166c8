"""Which topics and consumer groups a call of `Topics` touches: for roles such as `write:topics/orders`."""

from collections.abc import Mapping
from typing import Any

from statemachines.topics.machine import Topics

GROUP = "group:"
"""Before the name of a consumer group, as in `write:topics/group:billing`. No topic has a colon in its name."""

_TOPIC_ARGUMENTS: Mapping[object, tuple[str, str]] = {
    **dict.fromkeys((Topics.create, Topics.extend, Topics.configure, Topics.delete), ("write", "name")),
    **dict.fromkeys((Topics.may_create, Topics.may_extend, Topics.may_configure), ("read", "name")),
    **dict.fromkeys((Topics.append, Topics.delete_records), ("write", "topic")),
    **dict.fromkeys((Topics.offset_since, Topics.latest), ("read", "topic")),
}
"""The role that a method needs, and its argument that names the topic."""
_GROUP_ROLES: Mapping[object, str] = {
    **dict.fromkeys((Topics.join, Topics.sync, Topics.leave, Topics.delete_group), "write"),
    **dict.fromkeys((Topics.committed, Topics.standing, Topics.check_member), "read"),
}


def part_roles(method: object, arguments: Mapping[str, Any]) -> list[tuple[str, str]] | None:
    """See `Machine.part_roles`. Methods that a subclass adds or overrides need a role for the whole machine."""
    if method in (Topics.brokers, Topics.new_producer):
        return []
    if method in _GROUP_ROLES:
        return [(_GROUP_ROLES[method], GROUP + arguments["group"])]
    if method in _TOPIC_ARGUMENTS:
        role, argument = _TOPIC_ARGUMENTS[method]
        return [(role, topic_part(arguments[argument]))]
    if method is Topics.read:
        return [("read", topic_part(part.topic)) for part in arguments["parts"]]
    if method is Topics.commit:
        topics = [("read", topic_part(each.topic)) for each in arguments["offsets"]]
        return [("write", GROUP + arguments["group"]), *topics]
    if method is Topics.topics and arguments["names"] is not None:
        return [("read", topic_part(name)) for name in arguments["names"]]
    if method is Topics.groups and arguments["names"] is not None:
        return [("read", GROUP + name) for name in arguments["names"]]
    return None


def topic_part(name: str) -> str:
    """The part that a topic is. One that is named like a group stands for the whole machine."""
    return "" if name.startswith(GROUP) else name
