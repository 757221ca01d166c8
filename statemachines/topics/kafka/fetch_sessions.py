"""Incremental fetch sessions (KIP-227): the node remembers a consumer's partitions, and returns only changes."""

import secrets
from collections import OrderedDict

import msgspec

from statemachines.topics.errors import Code
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.schema import Message
from statemachines.topics.messages import Part, Read
from statemachines.topics.partitions.batch import batches
from statemachines.topics.transactions import TopicPartition

MAX_PARTITIONS = 100_000
"""The maximum number of partitions in all sessions of a node. The least recently used session is evicted."""
_FIRST, _NONE = 0, -1
"""The session epochs with which a request creates a session, or fetches without a session."""
_MAX_INT32 = (1 << 31) - 1
"""The highest session id and session epoch."""


class FetchSession:
    """The partitions that one consumer fetches, with the last read result of each partition.

    Only partitions that may have changed are read again.
    """

    def __init__(self, id: int) -> None:
        """Create an empty session. The id 0 stands for a single request without a session."""
        self.id = id
        self.epoch = 0
        """The session epoch that the next request must have."""
        self.committed = False
        """Whether the consumer uses the isolation level `read_committed`."""
        self.parts: dict[TopicPartition, Part] = {}
        """The partitions to read. A partition that returned records moves to the end, so that none starves."""
        self.results: dict[TopicPartition, Read] = {}
        self.sent_offsets: dict[TopicPartition, tuple[int, int, int]] = {}
        """The start, last stable and end offset that the consumer last received for each partition."""
        self.seen = 0
        """The value of `ChangeNotifier.count` at the last read."""
        self.read_at = float("-inf")
        """The monotonic time at which all partitions were last read."""

    @property
    def size(self) -> int:
        """The total bytes of the records that were read and not yet sent."""
        return sum(len(read.records) for read in self.results.values())

    @property
    def has_backlog(self) -> bool:
        """Whether a size limit or the end of a segment has cut the response short, so that waiting would not help."""
        if not self.size:
            return False
        for place, read in self.results.items():
            reached = max((batch.end for _, batch in batches(read.records)), default=self.parts[place].offset)
            if reached < (read.stable if self.committed else read.end):
                return True
        return False

    def update(self, request: Message) -> None:
        """Add and remove the partitions that a request names."""
        self.committed = bool(request["isolation"])
        for topic in request["topics"]:
            for part in topic["partitions"]:
                place = topic["name"], part["partition"]
                self.parts[place] = Part(*place, part["offset"], max(part["max_bytes"], 0))
        for topic in request["forgotten"]:
            for partition in topic["partitions"]:
                for table in (self.parts, self.results, self.sent_offsets):
                    table.pop((topic["name"], partition), None)
        # Keep a cached result only if it shows that the consumer is at the end of the partition.
        self.results = {
            place: read
            for place, read in self.results.items()
            if not read.code and (read.stable if self.committed else read.end) == self.parts[place].offset
        }

    def unread(self, notifier: ChangeNotifier) -> list[Part]:
        """Return the partitions that have no cached result, or have changed since the last read."""
        return [
            part
            for place, part in self.parts.items()
            if place not in self.results or notifier.last_change(place) > self.seen
        ]

    def build_response(self) -> list[Message]:
        """Build the topics of a Fetch response from the changed partitions, and drop their records from the cache."""
        topics: dict[str, list[Message]] = {}
        for place in list(self.parts):
            read = self.results[place]
            offsets = read.start, read.stable, read.end
            if read.records or read.code or self.sent_offsets.get(place) != offsets:
                aborted = [{"producer": producer, "first": first} for producer, first, _ in read.aborted]
                answer = {
                    "partition": place[1],
                    "error": read.code,
                    "aborted": aborted if self.committed else None,
                }
                topics.setdefault(place[0], []).append(msgspec.structs.asdict(read) | answer)
                self.sent_offsets[place] = offsets
            if read.records:
                del self.results[place]
                self.parts[place] = self.parts.pop(place)
        return [{"name": name, "partitions": partitions} for name, partitions in topics.items()]


class FetchSessions:
    """A node's LRU cache of fetch sessions. Losing a session only costs its consumer one full Fetch request.

    Invariant: a session is absent from the cache while one of its requests is being handled.
    """

    def __init__(self) -> None:
        self._sessions: OrderedDict[int, FetchSession] = OrderedDict()
        """The sessions by id, least recently used first."""
        self._partitions = 0

    def check_out(self, request: Message) -> FetchSession | Code:
        """Check out a request's session, or create one. An error code tells the consumer to start a new session."""
        id, epoch = request["session"], request["session_epoch"]
        session = self._remove(id) if id else None
        if epoch in (_FIRST, _NONE):
            # Use random ids. After a restart, a counter could hand one consumer's session to another consumer.
            session = FetchSession(1 + secrets.randbelow(_MAX_INT32) if epoch == _FIRST else 0)
        elif session is None:
            return Code.FETCH_SESSION_ID_NOT_FOUND
        elif session.epoch != epoch:
            return Code.INVALID_FETCH_SESSION_EPOCH
        session.epoch = epoch % _MAX_INT32 + 1
        session.update(request)
        return session

    def check_in(self, session: FetchSession) -> None:
        """Return a session to the cache after its request has been handled."""
        if session.id:
            self._sessions[session.id] = session
            self._partitions += len(session.parts)
            while self._partitions > MAX_PARTITIONS:
                self._remove(next(iter(self._sessions)))

    def _remove(self, id: int) -> FetchSession | None:
        session = self._sessions.pop(id, None)
        if session is not None:
            self._partitions -= len(session.parts)
        return session
