"""The group coordinator: handles Kafka's consumer group requests, and enforces session and rebalance timeouts.

The Raft leader is the coordinator. The groups themselves are replicated state (see `consumer_groups`). JoinGroup
and SyncGroup block here until the group reaches the next phase.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import repeat
from typing import NamedTuple
from uuid import uuid4

import msgspec

from statemachines.topics.consumer_groups import Committed, Joining, Phase, Standing
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka.acl_operations import group_operations
from statemachines.topics.kafka.clock import loop_time
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.responses import by_partition, response_of, with_codes
from statemachines.topics.kafka.routing import Log, NoLeader, Routing
from statemachines.topics.kafka.schema import Message
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Commit
from statemachines.topics.roles import GROUP

_POLL_SECONDS = 0.5
"""How often a blocked JoinGroup or SyncGroup rechecks its group without a notification."""
_STALLED_SECONDS = 3.0
"""A gap between timeout checks that means this node has stalled, so all session timers restart."""
_MIN_SESSION_MS = 100
_MAX_SESSION_MS = 3_600_000
_ID_REQUIRED_VERSION = 4
"""The first version of JoinGroup in which a member must obtain its id before it joins."""
_ID_VALID_SECONDS = 60.0
"""How long a newly issued member id can be used to join."""
_FIRST_JOIN_SECONDS = 0.3
"""The delay before the first member joins an empty group (Kafka's initial rebalance delay is 3 s).

kafka-python fetches its topics' metadata during the delay. Without the metadata it assigns nothing and rejoins, and
never finishes that second join if the join outlasts one `poll`.
"""
_SEVERAL_LEAVE_VERSION = 3
"""The first version of LeaveGroup that carries a list of members."""
_SEVERAL_KEYS_VERSION, _SEVERAL_GROUPS_VERSION = 4, 8
"""The first versions of FindCoordinator and of OffsetFetch that carry a list of keys or groups."""
_NOT_FOUND_VERSION = 6
"""The first version of DescribeGroups in which an unknown group is an error."""
_TYPE = "classic"
"""The type of every group here. In Kafka's classic protocol, a member computes the assignment."""
_STATES = {
    Phase.EMPTY: "Empty",
    Phase.JOINING: "PreparingRebalance",
    Phase.SYNCING: "CompletingRebalance",
    Phase.STABLE: "Stable",
}
_COORDINATORS = (0, 1)
"""The supported key types of FindCoordinator: group and transaction."""
_NOT_COMMITTED = Committed(-1, -1, "")


class Caller(NamedTuple):
    """The client that sent a request."""

    client: str
    host: str
    is_gone: Callable[[], bool]
    """A function that returns whether the connection is closed."""


class GroupRequests:
    """The coordinator of consumer groups.

    The coordinator keeps only timers, such as each member's last heartbeat. A new leader restarts all timers.
    """

    def __init__(self, routing: Routing, notifier: ChangeNotifier) -> None:
        self._routing = routing
        self._node = routing.node
        self._notifier = notifier
        self._last_heard: dict[tuple[str, str], float] = {}
        self._waiting: set[tuple[str, str]] = set()
        """The members that are blocked in JoinGroup or SyncGroup. Their sessions do not expire."""
        self._new_ids: dict[tuple[str, str], float] = {}
        """The expiry time of each member id that was issued and has not joined yet."""
        self._checked_at = 0.0
        self._joining_since: dict[tuple[str, int], float] = {}
        """The start time of each running join phase, by group and generation."""

    # -- requests

    async def find_coordinator(self, request: Message) -> Message:
        """Handle FindCoordinator: return the broker that coordinates each group or transactional id."""
        if request["version"] < _SEVERAL_KEYS_VERSION:
            return await self._find_coordinator(request["kind"], request["key"])
        coordinators = [
            {"key": key, **await self._find_coordinator(request["kind"], key)} for key in request["keys"]
        ]
        return {"coordinators": coordinators}

    async def _find_coordinator(self, kind: int, key: str) -> Message:
        if kind not in _COORDINATORS:
            return {
                "error": Code.INVALID_REQUEST,
                "message": "only groups and transactions have a coordinator",
            }
        try:
            return msgspec.structs.asdict(await self._routing.leader(self._routing.log_of_group(key)))
        except NoLeader:
            return {"error": Code.COORDINATOR_NOT_AVAILABLE, "message": "this node knows no leader"}

    async def join(self, request: Message) -> Message:
        """Handle JoinGroup: add the member, and respond when the next generation begins."""
        id = request["member"] or f"{request['caller'].client or 'consumer'}-{uuid4()}"
        return {"member": id, **await _response_of(self._join(request, id))}

    async def _join(self, request: Message, id: str) -> Message:
        group, log = request["group"], await self._require_coordinator(request["group"])
        if not _MIN_SESSION_MS <= request["session_ms"] <= _MAX_SESSION_MS:
            raise TopicsError(Code.INVALID_SESSION_TIMEOUT, f"{request['session_ms']} ms")
        if (
            not request["member"]
            and request["version"] >= _ID_REQUIRED_VERSION
            and request["instance"] is None
        ):
            # Issue the id first (KIP-394). Without an id, the member could neither leave nor retry before the
            # response arrives, and the group would wait for it in vain.
            self._new_ids[group, id] = loop_time() + _ID_VALID_SECONDS
            raise TopicsError(Code.MEMBER_ID_REQUIRED, "join again with this id")
        first = not request["member"] or self._new_ids.pop((group, id), None) is not None
        if first and await self._node.call(log, Topics.phase, group) is Phase.EMPTY:
            await asyncio.sleep(_FIRST_JOIN_SECONDS)
        member = Joining(
            id,
            request["instance"],
            request["caller"].client,
            request["caller"].host,
            request["session_ms"],
            request["session_ms"] if request["rebalance_ms"] < 0 else request["rebalance_ms"],
            request["protocol_type"],
            [(protocol["name"], protocol["metadata"]) for protocol in request["protocols"]],
        )
        while True:
            self._note_alive(group, id)
            _raise_if_error(await self._node.call(log, Topics.join, group, member, first=first))
            await self._wake_waiters(log, group)
            first = False
            standing = await self._wait_for_phase(request, id, _waits_for_others)
            if standing.phase is not Phase.JOINING:
                break
            # A new rebalance began before the response was sent, so join that rebalance too.
        members = [
            {"member": member, "instance": instance, "metadata": metadata}
            for member, instance, metadata in standing.members
        ]
        return {
            **msgspec.structs.asdict(standing),
            "protocol_type": request["protocol_type"],
            # True if a static group leader has restarted, and so need not compute an assignment.
            "is_assigned": standing.phase is Phase.STABLE and standing.leader == id,
            "members": members,
        }

    async def sync(self, request: Message) -> Message:
        """Handle SyncGroup: store the group leader's assignments, and respond with the member's own assignment."""
        return await _response_of(self._sync(request))

    async def _sync(self, request: Message) -> Message:
        group, id, generation = request["group"], request["member"], request["generation"]
        log = await self._check_member(request)
        standing = await self._node.call(log, Topics.standing, group, id)
        if standing is not None and standing.leader == id:
            assignments = [(entry["member"], entry["assignment"]) for entry in request["assignments"]]
            _raise_if_error(await self._node.call(log, Topics.sync, group, id, generation, assignments))
            await self._wake_waiters(log, group)
        standing = await self._wait_for_phase(
            request, id, lambda now: now.phase is Phase.SYNCING and now.generation == generation
        )
        if standing.phase is not Phase.STABLE or standing.generation != generation:
            raise TopicsError(Code.REBALANCE_IN_PROGRESS, "the group is rebalancing")
        protocol = {"protocol_type": request["protocol_type"], "protocol": standing.protocol}
        return {**protocol, "assignment": standing.assignment}

    async def heartbeat(self, request: Message) -> Message:
        """Handle Heartbeat: renew the member's session, and report whether the member must rejoin."""

        async def check() -> None:
            await self._check_member(request)

        return await _response_of(check())

    async def leave(self, request: Message) -> Message:
        """Handle LeaveGroup: remove the listed members."""
        group, answers = request["group"], list[Message]()
        leaving = request["members"]
        if request["version"] < _SEVERAL_LEAVE_VERSION:
            leaving = [{"member": request["member"], "instance": None}]

        async def remove() -> None:
            log = await self._require_coordinator(group)
            for member in leaving:
                id = member["member"] or await self._member_of(log, group, member["instance"])
                answers.append({**member, "error": await self._node.call(log, Topics.leave, group, id)})
                self._last_heard.pop((group, id), None)
                await self._wake_waiters(log, group)

        outcome = await _response_of(remove())
        if request["version"] < _SEVERAL_LEAVE_VERSION and answers:
            return answers[0]
        return {**outcome, "members": answers}

    async def commit(self, request: Message) -> Message:
        """Handle OffsetCommit: store the group's offsets."""
        offsets = commits_in(request)

        async def commit() -> Message:
            group, member = request["group"], request["member"]
            log = await self._require_coordinator(group)
            self._note_alive(group, member)
            generation, instance = request["generation"], request["instance"]
            call = self._node.call(log, Topics.commit, group, member, generation, instance, offsets)
            return {"codes": await call}

        outcome = await _response_of(commit())
        codes = iter(outcome["codes"] if "codes" in outcome else repeat(outcome["error"]))

        async def next_code(topic: str, part: Message) -> Message:
            return {"error": next(codes)}

        return await by_partition(request["topics"], next_code)

    async def committed(self, request: Message) -> Message:
        """Handle OffsetFetch: return the committed offsets of one or several groups."""
        if request["version"] < _SEVERAL_GROUPS_VERSION:
            return await self._committed(request)
        return {
            "groups": [
                {**group, **await self._committed({**request, **group})} for group in request["groups"]
            ]
        }

    async def _committed(self, request: Message) -> Message:
        offsets, unstable = dict[tuple[str, int], Committed](), set[tuple[str, int]]()
        wanted = [(topic["name"], part) for topic in request["topics"] or () for part in topic["partitions"]]

        async def read() -> None:
            log = await self._require_coordinator(request["group"])
            await self._node.catch_up(log)
            if await self._node.call(log, Topics.has_restoring_offsets, request["group"]):
                raise TopicsError(
                    Code.COORDINATOR_LOAD_IN_PROGRESS, "a restored record group has no leader yet"
                )
            if request["stable"]:  # first: a transaction that ends between the two calls must not be missed
                unstable.update(await self._node.call(log, Topics.unstable, request["group"]))
                offsets.update(dict.fromkeys(sorted(unstable), _NOT_COMMITTED))
            commits = await self._node.call(log, Topics.committed, request["group"])
            # A consumer that gets an offset must also see what the offset's transaction wrote.
            places = (
                [(each.topic, each.partition) for each in commits] if request["topics"] is None else wanted
            )
            unmarked = await self._routing.courier.wait_for_offsets(request["group"], places)
            if unmarked and not request["stable"]:  # this client would not retry a single partition
                raise TopicsError(
                    Code.COORDINATOR_LOAD_IN_PROGRESS, "a record group lacks a transaction's marker"
                )
            unstable.update(unmarked)
            for commit in commits:
                offsets[commit.topic, commit.partition] = commit.committed

        outcome = await _response_of(read())
        answers: dict[str, list[Message]] = {}
        for topic, partition in offsets if request["topics"] is None else wanted:
            committed = msgspec.structs.asdict(offsets.get((topic, partition), _NOT_COMMITTED))
            if (topic, partition) in unstable:  # the client asks again
                committed = {**msgspec.structs.asdict(_NOT_COMMITTED), "error": Code.UNSTABLE_OFFSET_COMMIT}
            answers.setdefault(topic, []).append({**outcome, **committed, "partition": partition})
        topics = [{"name": name, "partitions": partitions} for name, partitions in answers.items()]
        return {**outcome, "topics": topics}

    async def describe(self, request: Message) -> Message:
        """Handle DescribeGroups: return the state and members of each group."""
        answers = [(name, await _response_of(self._describe(name, request))) for name in request["groups"]]
        return {"groups": [{"group": name, "state": "Dead", **answer} for name, answer in answers]}

    async def _describe(self, name: str, request: Message) -> Message:
        views = await self._node.call(await self._require_coordinator(name), Topics.groups, [name])
        if not views:
            if request["version"] >= _NOT_FOUND_VERSION:
                raise TopicsError(Code.GROUP_ID_NOT_FOUND, "there is no such group")
            return {}
        members = [
            {
                **msgspec.structs.asdict(member),
                "member": member.id,
                "metadata": dict(member.protocols).get(views[0].protocol, b""),
                "assignment": assignment,
            }
            for member, assignment in views[0].members
        ]
        allowed = {"operations": group_operations(self._node, name)} if request["operations"] else {}
        return {
            **msgspec.structs.asdict(views[0]),
            "state": _STATES[views[0].phase],
            "members": members,
            **allowed,
        }

    async def list(self, request: Message) -> Message:
        """Handle ListGroups: return the groups that this node coordinates, filtered by state and type."""
        if any(self._node.leader(log) is None for log in self._routing.logs):
            # An empty list would mean that no groups exist.
            return {"error": Code.COORDINATOR_LOAD_IN_PROGRESS}
        with self._node.unchecked():
            views = [
                view
                for log in self._routing.logs
                if await self._routing.leads(log)
                for view in await self._node.call(log, Topics.groups, None)
            ]
        groups = [
            {
                "group": view.name,
                "protocol_type": view.protocol_type,
                "state": _STATES[view.phase],
                "type": _TYPE,
            }
            for view in views
            if _matches_filter(_STATES[view.phase], request["states"])
            and self._node.may_read(GROUP + view.name)
        ]
        return {"groups": groups if _matches_filter(_TYPE, request["types"]) else []}

    async def delete(self, request: Message) -> Message:
        """Handle DeleteGroups: delete empty groups and their offsets."""

        async def delete(name: str) -> Message:
            return {
                "error": await self._node.call(
                    await self._require_coordinator(name), Topics.delete_group, name
                )
            }

        return {"groups": [{"group": name, **await _response_of(delete(name))} for name in request["groups"]]}

    async def delete_offsets(self, request: Message) -> Message:
        """Handle OffsetDelete: delete a group's offsets in topics that no member subscribes to."""
        places = [
            (topic["name"], part["partition"]) for topic in request["topics"] for part in topic["partitions"]
        ]

        async def delete() -> Message:
            log = await self._require_coordinator(request["group"])
            return with_codes(
                places, await self._node.call(log, Topics.delete_offsets, request["group"], places)
            )

        return await _response_of(delete())

    # -- timeouts

    async def expire_members(self) -> None:
        """Remove members whose sessions have expired, and end join phases that exceed the rebalance timeout."""
        now, last_heard = loop_time(), self._last_heard
        if now - self._checked_at > _STALLED_SECONDS:
            last_heard = {}
        self._new_ids = {key: ends for key, ends in self._new_ids.items() if ends > now}
        # Rebuild both timer tables in each round, which drops departed members and groups led elsewhere.
        joining_since, self._joining_since = self._joining_since, {}
        self._checked_at, self._last_heard = now, {}
        for log in self._routing.logs:
            if await self._routing.leads(log):
                for waits in await self._node.call(log, Topics.waits):
                    for member, session_ms in waits.sessions:
                        key = (waits.group, member)
                        since = self._last_heard.setdefault(key, last_heard.get(key, now))
                        if now - since > session_ms / 1000 and key not in self._waiting:
                            await self._remove(log, *key)
                    if waits.joining:
                        generation = (waits.group, waits.generation)
                        since = self._joining_since[generation] = joining_since.get(generation, now)
                        if now - since > waits.rebalance_ms / 1000:
                            self._joining_since[generation] = now  # absent static members keep it waiting
                            await self._end_joining(log, *generation)

    async def _end_joining(self, log: Log, group: str, generation: int) -> None:
        await self._node.call(log, Topics.end_joining, group, generation)
        await self._wake_waiters(log, group)

    async def _remove(self, log: Log, group: str, member: str) -> None:
        self._node.log("a consumer was silent for too long", group=group, member=member)
        await self._node.call(log, Topics.leave, group, member)
        await self._wake_waiters(log, group)

    # -- helpers

    async def _wake_waiters(self, log: Log, group: str) -> None:
        """Wake the requests that wait for the end of a phase which the group has left.

        Waking every request at every join would cost a rebalance of n members n * n queries.
        """
        present = await self._node.call(log, Topics.phase, group)
        for phase in (Phase.JOINING, Phase.SYNCING):
            if phase is not present:
                self._notifier.notify((group, phase.name))

    async def _require_coordinator(self, group: str) -> Log:
        """Return the log that holds a group.

        Raises:
            TopicsError: the group name is empty, or this node is not the group's coordinator.
        """
        if not group:
            raise TopicsError(Code.INVALID_GROUP_ID, "the group id must not be empty")
        log = self._routing.log_of_group(group)
        if not await self._routing.leads(log):
            raise TopicsError(Code.NOT_COORDINATOR, "another node coordinates this group")
        return log

    async def _check_member(self, request: Message) -> Log:
        """Check a request's member and generation, renew the member's session, and return the group's log.

        Raises:
            TopicsError: the member is unknown, fenced or of another generation, or the group is rebalancing.
        """
        group, id = request["group"], request["member"]
        log = await self._require_coordinator(group)
        generation, instance = request["generation"], request["instance"]
        code = await self._node.call(log, Topics.check_member, group, id, generation, instance)
        if code != Code.UNKNOWN_MEMBER_ID:
            self._note_alive(group, id)
        _raise_if_error(code)
        return log

    async def _wait_for_phase(
        self, request: Message, member: str, is_waiting: Callable[[Standing], bool]
    ) -> Standing:
        """Wait until `is_waiting` is false for the member's view of its group, and return that view."""
        group = request["group"]
        try:
            while True:
                log = await self._require_coordinator(group)
                seen = self._notifier.count
                standing = await self._node.call(log, Topics.standing, group, member)
                if standing is None:
                    # A replaced static member must learn that it is fenced, or it would replace its successor.
                    code = await self._node.call(
                        log, Topics.check_member, group, member, -1, request["instance"]
                    )
                    is_fenced = code == Code.FENCED_INSTANCE_ID
                    raise TopicsError(code if is_fenced else Code.UNKNOWN_MEMBER_ID, "the member was removed")
                if not is_waiting(standing):
                    return standing
                if request["caller"].is_gone():
                    raise ConnectionError("the member has ended the connection")
                self._waiting.add((group, member))
                if self._notifier.last_change(key := (group, standing.phase.name)) <= seen:
                    await self._notifier.wait([key], _POLL_SECONDS)
        finally:
            self._waiting.discard((group, member))
            self._note_alive(group, member)

    def _note_alive(self, group: str, member: str) -> None:
        if member:
            self._last_heard[group, member] = loop_time()

    async def _member_of(self, log: Log, group: str, instance: str | None) -> str:
        """Return the member id for a static member's instance id, or an empty string."""
        views = await self._node.call(log, Topics.groups, [group])
        members = [member for view in views for member, _ in view.members]
        return next((member.id for member in members if instance and member.instance == instance), "")


def commits_in(request: Message) -> list[Commit]:
    """Return the offsets in an OffsetCommit or TxnOffsetCommit request."""
    return [
        Commit(
            topic["name"], part["partition"], Committed(part["offset"], part["epoch"], part["metadata"] or "")
        )
        for topic in request["topics"]
        for part in topic["partitions"]
    ]


def _matches_filter(word: str, wanted: Sequence[str]) -> bool:
    """Return whether `word` is in the filter `wanted`, ignoring case. An empty filter matches everything."""
    return not wanted or word.lower() in map(str.lower, wanted)


def _waits_for_others(standing: Standing) -> bool:
    return standing.phase is Phase.JOINING and standing.joined


def _raise_if_error(code: int) -> None:
    if code != Code.NONE:
        raise TopicsError(code, Code(code).name)


async def _response_of(call: Awaitable[Message | None]) -> Message:
    """Await a group operation, and convert its errors into a response.

    A failed or lost call becomes NOT_COORDINATOR, so that the member finds the coordinator and retries. All group
    operations are safe to repeat.
    """
    return await response_of(call, no_answer=Code.NOT_COORDINATOR, forbidden=Code.GROUP_AUTHORIZATION_FAILED)
