"""`Topics`, the state machine that holds Kafka topics, consumer groups, transactions and links.

The front end in `kafka` translates Kafka requests into these commands and queries. Most methods validate their
arguments and delegate to `TopicStore`, `Group`, `Transactions`, `Links` or `Outboxes`.

Replicas compare the results of commands, including error messages. A change in behaviour therefore depends on
`_active_version` or on the feature level.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import Any, ClassVar

import msgspec

from raftlog import Context, Machine, SharedFile, command, query
from raftlog.extend import AttachedMatch, CheckpointAt, LogClock
from raftlog.past.levels import RELEASE_0_3, RELEASE_0_5, RELEASE_0_6
from statemachines.conversions import Timestamp
from statemachines.topics import snapshot
from statemachines.topics.consumer_groups import Committed, Group, Joining, Phase, Reader, Standing
from statemachines.topics.cut_matching import Summary, match_record_group
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.ids import IdSource
from statemachines.topics.instructions import Delivery, Ends, Marker, Receipt
from statemachines.topics.link_state import Advance, Link, Links, LinkState, LinkStatus, as_stored
from statemachines.topics.messages import (
    Broker,
    CleanupProgress,
    Commit,
    GroupView,
    Part,
    ProducerView,
    Read,
    TopicView,
    Waits,
)
from statemachines.topics.outboxes import (
    Leader,
    Outbox,
    Outboxes,
    RecordGroupView,
    SavedOutboxes,
    group_subject,
    offset_subject,
)
from statemachines.topics.partitions.append_buffer import RecordFolder
from statemachines.topics.partitions.batch import check_batch
from statemachines.topics.partitions.partition import Partition
from statemachines.topics.partitions.producers import DeletedNames
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.settings import (
    SPREAD,
    require_version_2,
    split_spread_option,
    validate_setting,
    validate_spread_settings,
)
from statemachines.topics.store import TopicStore
from statemachines.topics.topic import Topic
from statemachines.topics.transactions import (
    Claim,
    Ended,
    TopicPartition,
    Transaction,
    Transactions,
    check_count,
)

MAX_PARTITIONS = 10_000
"""The maximum number of partitions of all topics together."""
_MAX_METADATA_LENGTH = 4096
_MAX_APPLIED = 2**63 - 1
"""The highest number at which an outbox may begin. Its later numbers must fit a snapshot's 64 bits."""
_NAME = re.compile(r"[a-zA-Z0-9._-]{1,249}")
_GROUP_RETENTION_MICROS = 7 * 24 * 3600 * 1_000_000
"""How long the offsets of an empty consumer group are retained, in microseconds."""


class Topics(Machine):
    """Topics that Apache Kafka clients can read and write (`raftlog docs topics`).

    Records are stored in files in the node's scratch folder, or in memory if the node provides no folder. Kafka
    clients connect to the front end's port. Python programs can also call the commands and queries directly.

    Records:

    - A batch is stored as its producer compressed it. Its maximum timestamp is taken from its records.
    - A fetch waits for `fetch.min.bytes` only at the end of all its partitions, and exceeds `fetch.max.bytes` only
      if its first batch is larger.
    - librdkafka does not use fetch sessions, so each of its fetches costs time for every assigned partition.
    - Compaction never changes offsets, and keeps keyless records from before the topic was compacted. Each node
      compacts separately, in a low-priority process that needs up to 150 MB, so nodes may have different old values.
    - An empty `cleanup.policy` keeps all records. `min.insync.replicas` may not exceed a majority of the nodes.
    - `replication.factor` cannot exceed the number of brokers, and a higher `max.message.bytes` does not raise the
      limit on a batch.

    Consumer groups:

    - A session timeout may be 0.1 seconds to one hour. The first member waits 0.3 seconds for others.
    - A static member (`group.instance.id`) that restarts within its session keeps its partitions without a
      rebalance, unless its topics, their partition counts or the group's assignor have changed. It stays a member
      if it misses a rebalance.
    - A group's offsets expire after 7 days without members.

    Transactions:

    - A batch that arrives after its abort is rejected, and a late commit or abort cannot end the next transaction.
      Clients with KIP-890 get a new epoch for each transaction. Other clients must end a transaction on their
      newest connection. As in Kafka, such a client's late batch can still enter its next transaction, if it aborts
      with requests in flight and keeps its epoch.
    - The timeout starts with the first write, and excludes time without a leader.
    - A consumer that takes over a partition waits for offsets that are pending in an open transaction.
    - The timeout is at most 15 minutes. The cluster remembers 100,000 transactional ids, and forgets an id after 7
      days without a transaction.
    - A new producer aborts the open transaction of its id, and fences the previous producer. A restore fences all
      producers.
    - After a leader change, aborting an empty transaction can fail with `INVALID_TXN_STATE`. Create a new producer.
    - Aborted records and commit markers use up offsets, so consumers see gaps. A transaction covers only this state
      machine.

    Connections:

    - A node uses at most half of its open file limit for connections.
    - Connections count towards the node's limit on clients, and are closed after 10 idle minutes.
    - `OAUTHBEARER` works like `PLAIN`, with the token as the bearer token. Without an access list, any password is
      accepted.
    - A token that is unknown, or has no role here, gets `SASL_AUTHENTICATION_FAILED`. A client without a role is
      disconnected at its first request, or after 30 seconds. Removing a token closes its connections at their next
      request. SCRAM is impossible because the access list stores only a token's hash.
    - A node that is silent for 3 seconds is no longer listed as a broker. Until then, listing groups fails.
    - A node that knows no leader for 2 seconds (20 after its start) closes its connections, and refers new clients
      to the other nodes. A former leader disconnects producers that use `acks=0`.

    Below feature level 7, a batch is limited to 1,048,000 bytes, and restarting a static member may cause a rebalance.

    Example:
        await client.call(Topics.create, "orders", 3, {"cleanup.policy": "compact"})
        for topic in await client.call(Topics.topics):
            print(topic.name, topic.partitions)
    """

    version = 3
    tcp_front_end = "statemachines.topics.kafka:FrontEnd"
    console_view = "statemachines.topics.pages.console:view"
    part_roles = "statemachines.topics.roles:part_roles"
    commands_only_for_nodes: ClassVar[tuple[str, ...]] = (
        "announce_leader",
        "begin_checkpoint",
        "confirm_instructions",
    )
    consistency_check = "statemachines.topics.links.restore_check:ends_ahead"
    after_undo = "statemachines.topics.links.restore_check:mark_undone"

    def __init__(self) -> None:
        self._store = TopicStore(has_catalog=True)
        self._brokers: dict[int, Broker] = {}
        self._topics = self._store.topics
        self._groups: dict[str, Group] = {}
        self._ids = IdSource()
        self._outboxes = Outboxes(self._topics)
        self._transactions = Transactions(self._topics, self._groups, self._ids, self._outboxes)
        self._links = Links(self._topics)
        self._deleted = 0
        """The highest producer id that may have written to a topic that is now deleted."""
        self._deleted_names: DeletedNames | None = None
        self._active_version = self.version
        """The version of this class that all nodes support, as of the entry being applied."""

    # -- brokers and topics

    @command
    def announce(self, node: int, host: str, port: int) -> int:
        """Register the address at which Kafka clients reach a node, and return the node's broker id."""
        known = self._brokers.get(node)
        id = known.id if known is not None else len(self._brokers) + 1
        self._brokers[node] = Broker(id, node, host, port)
        return id

    @command
    def withdraw(self, node: int) -> None:
        """Mark a node's broker as offline, until the node announces itself again."""
        if (known := self._brokers.get(node)) is not None:
            self._brokers[node] = Broker(known.id, node, known.host, known.port, away=True)

    @query
    def brokers(self) -> list[Broker]:
        """Return every broker that was ever announced."""
        return list(self._brokers.values())

    @command(errors=[TopicsError])
    def create(self, context: Context, name: str, partitions: int, settings: dict[str, str]) -> None:
        """Create a topic."""
        require_version_2(settings, self._active_version)
        self.may_create(name, partitions, settings)
        is_spread, settings = self._spread_option(settings)
        logs = self._outboxes.deal([], partitions, self._offline_nodes()) if is_spread else []
        born = self._ids.generate(context) if self._active_version >= 3 else 0
        topic = self._topics[name] = Topic(settings, born)
        if is_spread:
            topic.logs = logs
            self._outboxes.define(name, self._known_after(name))
        else:
            self._add_partitions(name, partitions, context)

    @command(errors=[TopicsError])
    def extend(self, context: Context, name: str, partitions: int) -> None:
        """Increase a topic's number of partitions to `partitions`."""
        self.may_extend(name, partitions)
        topic = self._topics[name]
        if topic.logs:
            topic.logs = self._outboxes.deal(topic.logs, partitions - topic.count, self._offline_nodes())
            self._outboxes.define(name, self._known_after(name))
        else:
            self._add_partitions(name, partitions - topic.count, context)

    @command(errors=[TopicsError])
    def configure(self, name: str, settings: dict[str, str | None]) -> None:
        """Change settings of a topic. A value of None resets the setting to its default.

        Besides the settings that `raftlog docs topics#configure-retention` lists, these have an effect:

        - `segment.ms`: the age at which the next write starts a new segment; 7 days by default.
        - `min.cleanable.dirty.ratio`: the share of new data that triggers compaction; 0.5 by default.
        - `min.compaction.lag.ms`: the age below which records are not compacted; 0 by default.
        - `max.compaction.lag.ms`: the age at which compaction ignores the ratio; unlimited by default.

        Kafka's tuning settings, such as `flush.ms` and `compression.type`, are accepted and have no effect. A setting
        that raftlog cannot honour is rejected with `INVALID_CONFIG`.

        The leader checks retention about every 30 seconds. A compacted topic rejects records without a key. A
        consumer that takes longer than `delete.retention.ms` to read it may miss a deletion. If a partition cannot be
        compacted, `raftlog status` names it, and the node retries after a minute.
        """
        require_version_2(settings, self._active_version)
        self.may_configure(name, settings)
        topic = self._topics[name]
        changed = {**topic.settings, **settings}
        topic.settings = {key: value for key, value in changed.items() if value is not None}
        topic.apply_cleanup_policy()
        self._outboxes.define(name, self._known_after(name))

    @command(errors=[TopicsError])
    def delete(self, name: str) -> None:
        """Delete a topic, its records, and the offsets that consumer groups have committed for it."""
        writers = [part.max_producer_id for part in self._store.topic(name).partitions.values()]
        self._links.check_deletable(name)
        self._outboxes.delete(name, self._topics.pop(name))
        for group in self._groups.values():
            group.offsets.pop(name, None)
        self._transactions.drop_topic(name)
        if self._store.level >= RELEASE_0_5:
            self._deleted_names = self._deleted_names or DeletedNames(self._deleted)
            self._deleted_names.add(name, self._deleted)
        if self._active_version >= 3:
            self._deleted = max([self._deleted, *writers])

    @command(errors=[TopicsError])
    def delete_born(self, name: str, born: int) -> None:
        """Delete a topic only if its `TopicView.born` matches, which spares a newer topic of the same name."""
        self._check_born(name, born)
        self.delete(name)

    @query(errors=[TopicsError])
    def may_create(self, name: str, partitions: int, settings: dict[str, str]) -> None:
        """Validate the arguments of `create` without creating the topic."""
        if not _NAME.fullmatch(name) or name in (".", ".."):
            raise TopicsError(
                Code.INVALID_TOPIC_EXCEPTION,
                "a topic's name has 1 to 249 letters, digits, dots, underscores and dashes",
            )
        if name in self._topics:
            raise TopicsError(Code.TOPIC_ALREADY_EXISTS, f"there is a topic {name!r} already")
        # Until then a record group could still accept records for the deleted topic.
        if self._outboxes.awaited(name):
            reason = f"{name!r} is still being deleted in a record group: try again, or see `raftlog status`"
            raise TopicsError(Code.LEADER_NOT_AVAILABLE, reason)
        is_spread, settings = self._spread_option(settings)
        if is_spread:
            validate_spread_settings(settings)
        for key, value in settings.items():
            validate_setting(key, value, self._active_version)
        self._check_partition_limit(partitions)

    @query(errors=[TopicsError])
    def may_extend(self, name: str, partitions: int) -> None:
        """Validate the arguments of `extend` without adding partitions."""
        present = self._store.topic(name).count
        if partitions <= present:
            reason = f"{name!r} has {present} partitions, and they can only become more"
            raise TopicsError(Code.INVALID_PARTITIONS, reason)
        self._check_partition_limit(partitions - present)

    @query(errors=[TopicsError])
    def may_configure(self, name: str, settings: dict[str, str | None]) -> None:
        """Validate the arguments of `configure` without changing any setting."""
        if logs := self._store.topic(name).logs:
            validate_spread_settings(settings)
            self._outboxes.check_room(logs)
        for key, value in settings.items():
            validate_setting(key, value, self._active_version)

    @query
    def topics(self, names: list[str] | None = None) -> list[TopicView]:
        """Return the named topics, or all topics if `names` is None. Unknown names are skipped."""
        names = list(self._topics) if names is None else names
        topics = [(name, self._topics[name]) for name in names if name in self._topics]
        return [
            TopicView(name, topic.count, topic.settings, topic.born, topic.logs) for name, topic in topics
        ]

    # -- records

    @command
    def new_producer(self, context: Context) -> int:
        """Return a new id for an idempotent producer. Ids always increase."""
        return self._ids.generate(context)

    @command(errors=[TopicsError])
    def append(self, context: Context, topic: str, partition: int, batch: bytes) -> int:
        """Append a record batch in Kafka's format, and return the offset of its first record.

        The node verifies the checksum, the compression, every record's length, and the fields of the first record.

        This method and `read` reject a spread partition, and a subclass does not see the records of such a partition.
        Call the partition's record group instead: see `python -m pydoc statemachines.topics.record_group`.

        A partition remembers every idempotent producer for 15 minutes after its last batch, and its 1,000 most recent
        producers forever. A forgotten producer's retry is appended again.

        - A repetition of one of the producer's last five batches succeeds, with the original offset. An older batch
          gets `DUPLICATE_SEQUENCE_NUMBER`, which clients report as success.
        - A batch that leaves a gap, also after a restore, gets `OUT_OF_ORDER_SEQUENCE_NUMBER`.
        - A batch that continues a forgotten sequence gets `NOT_ENOUGH_REPLICAS`. The client retries its oldest batch,
          and the sequence resumes there. Earlier batches then get `INVALID_RECORD`.
        - While the partition remembers 200,000 producers, a new producer gets `NOT_ENOUGH_REPLICAS`.

        A batch also gets `NOT_ENOUGH_REPLICAS` while the disks have only the space that deletions and snapshots need.
        """
        log, topic_state = self._store.partition(topic, partition), self._topics[topic]
        self._store.check_size(context, topic, batch)
        segment_ms = topic_state.segment_ms if self._active_version >= 2 else None
        head, end = check_batch(batch, transactions=self._active_version >= 3), log.end
        transaction = self._transactions.for_batch(head, topic, partition)
        offset = log.produce(context, batch, head, topic_state.segment_bytes, segment_ms)
        self._links.note_append(context.index)
        # A duplicate appends nothing. It may belong to an earlier transaction, so it must not begin a new one.
        if transaction is not None and log.end > end:
            self._transactions.add(context, transaction, [(topic, partition)])
        return offset

    @command(errors=[TopicsError])
    def delete_records(self, topic: str, partition: int, before: int) -> int:
        """Delete a partition's records before an offset (-1 for all), and return the new start offset.

        Later snapshots contain no byte of these records, nor of records that retention has removed. Each request
        rewrites up to 8 MiB per partition.

        This command ignores `cleanup.policy`, but Kafka's DeleteRecords gets `POLICY_VIOLATION` for a topic that is
        only compacted. To use that request anyway, set the policy to `compact,delete`, with `retention.ms` and
        `retention.bytes` of -1. To erase a single key, write a tombstone, lower `max.compaction.lag.ms`, and write
        another record after that time.
        """
        return self._store.delete_records(topic, partition, before)

    @query(errors=[TopicsError])
    def may_delete_records(self, topic: str, partition: int) -> None:
        """Reject Kafka's DeleteRecords for a topic that is only compacted. `delete_records` ignores the policy."""
        self._store.check_deletion_policy(topic, partition)

    @query
    def read(self, parts: list[Part], most: int) -> list[Read]:
        """Read about `most` bytes in total from several partitions. The first batch is returned whatever its size."""
        return self._store.read(parts, most, committed=False)

    @query
    def read_committed(self, parts: list[Part], most: int) -> list[Read]:
        """Read from several partitions like `read`, but stop at the first open transaction.

        The result still contains aborted batches. Filter them with `isolation.committed_batches`.
        """
        return self._store.read(parts, most, committed=True)

    @query(errors=[TopicsError])
    def offset_since(self, topic: str, partition: int, time: int) -> tuple[int, Timestamp] | None:
        """Return the offset and timestamp of the first record at or after `time` (milliseconds), or None."""
        return self._store.partition(topic, partition).offset_for_time(time)

    @query(errors=[TopicsError])
    def latest(self, topic: str, partition: int) -> tuple[int, int] | None:
        """Return the offset and timestamp of the record with the highest timestamp, or None if there is no record."""
        return self._store.partition(topic, partition).offset_of_max_timestamp()

    @query
    def sizes(self) -> dict[str, list[int]]:
        """Return the size in bytes of each partition on this node, by topic. A spread topic has none here."""
        return {
            name: [part.size for part in topic.partitions.values()] for name, topic in self._topics.items()
        }

    @query
    def needs_stamp(self, now: int) -> bool:
        """Return whether the log has been idle for so long at the log time `now` that `stamp_log` is due."""
        timeouts = (transaction.timeout_ms for transaction in self._transactions.open.values())
        expiries = [_GROUP_RETENTION_MICROS // 1000] if self._groups or self._transactions.by_id else []
        return self._store.needs_stamp(now, chain(timeouts, expiries))

    @command
    def stamp_log(self) -> None:
        """Record the time in the log, so that idle time counts towards all ages. Needs feature level 10.

        Retention, compaction, transaction timeouts and the expiry of offsets and producers use log time, without the
        time in which there was no leader. The leader of an idle log sends this command once a minute, and up to once
        a second while a limit below 20 minutes is pending. A leader change extends a limit by at most that interval,
        plus the election.
        """

    @query
    def has_expired(self, now: int) -> bool:
        """Return whether `expire` would remove anything at the log time `now`."""
        return any(
            chain(self._store.expired_segments(now), self._unused_groups(now), self._transactions.unused(now))
        )

    @query
    def surplus(self, now: int) -> list[tuple[str, int, int]]:
        """Return (topic, partition, offset) for each compacted partition that has expired records before the offset.

        `expire` skips compacted partitions, because their segments differ between nodes. The leader passes this
        result to `delete_records` instead.
        """
        return self._store.surplus(now)

    @query
    def compact(self, now: int | None = None) -> str:
        """Start compacting this node's dirty partitions in the background.

        `now` is a log time in milliseconds, by default the time of the last applied entry.
        A later call installs the result. Return the reason if compaction has failed, or else an empty string.
        Compaction never affects the result of a command.
        """
        return self._store.compact(now)

    @query(errors=[TopicsError])
    def cleanup_progress(self, topic: str, partition: int) -> CleanupProgress:
        """Return how far retention and compaction have got in this node's replica of a partition."""
        return self._store.cleanup_progress(topic, partition)

    @query
    def cleanup_failure(self) -> str:
        """Return why this node keeps records that it should have compacted or erased, or an empty string."""
        return self._store.cleanup_failure()

    @command
    def expire(self, context: Context) -> None:
        """Delete records beyond their topic's retention time or size, unused groups, and unused transactional ids."""
        self._store.expire(context.log_time)
        for name in list(self._unused_groups(context.log_time)):
            del self._groups[name]
        for unused in list(self._transactions.unused(context.log_time)):
            self._transactions.forget(unused)

    # -- transactions

    @command(errors=[TopicsError])
    def init_transactions(self, context: Context, claim: Claim, timeout_ms: int) -> Ended:
        """Assign a transactional id to a producer in a new epoch, and abort the id's open transaction.

        A new producer passes the producer id -1, and fences the previous producer. Any other producer must still
        own the transactional id.
        """
        return self._transactions.init_producer(context, claim, timeout_ms)

    @command(errors=[TopicsError])
    def add_to_transaction(
        self, context: Context, claim: Claim, places: list[TopicPartition], group: str | None
    ) -> None:
        """Add partitions, or a consumer group's offsets, to a transaction.

        This is required only for spread partitions, and after an abort in the same epoch (`Transaction.needs_adding`).
        """
        transaction = self._transactions.claimed(claim)
        for place in places:
            self._store.check_listed(*place)
        self._transactions.admit(transaction, places)
        self._transactions.add(context, transaction, places)
        if group is not None:
            self._transactions.hold_offsets(context, transaction, group, {})

    @command(errors=[TopicsError])
    def commit_in_transaction(
        self, context: Context, claim: Claim, count: int, reader: Reader, offsets: list[Commit]
    ) -> list[int]:
        """Store offsets that take effect when the transaction commits, and return an error code for each.

        `count` is the `Transaction.count` at the time of the producer's request.
        """
        transaction = self._transactions.claimed(claim)
        check_count(transaction, count)
        if transaction.needs_adding and reader.group not in transaction.offsets:
            raise TopicsError(Code.INVALID_TXN_STATE, "the group was not added since the last abort")
        if code := (self._groups.get(reader.group) or Group()).may_commit_in_transaction(reader):
            return [code] * len(offsets)
        codes, valid = self._check_offsets(offsets)
        self._transactions.hold_offsets(context, transaction, reader.group, valid)
        return codes

    @command(errors=[TopicsError])
    def end_transaction(
        self,
        context: Context,
        claim: Claim,
        count: int,
        *,
        commit: bool,
        begun: bool = False,
        renew: bool = False,
    ) -> Ended:
        """Commit or abort a producer's transaction. Repeating the call with the same outcome has no effect.

        `count` is the `Transaction.count` at the time of the producer's request. `begun` means that the producer is
        known to have begun a new transaction, although none of its records has arrived. `renew` bumps the
        producer's epoch.
        """
        return self._transactions.end(context, claim, count, commit=commit, begun=begun, renew=renew)

    @command(errors=[TopicsError])
    def abort_transaction(self, context: Context, id: str, count: int) -> Ended:
        """Abort the open transaction with this `Transaction.count`, so that its producer cannot commit it."""
        return self._transactions.abort(context, id, count)

    @query(errors=[TopicsError])
    def check_producer(
        self, claim: Claim, places: list[TopicPartition]
    ) -> tuple[int, bool, list[TopicPartition]]:
        """Check that a producer still owns its transactional id.

        Return the transaction's `count`, whether `add_to_transaction` is required, and the `places` that do not exist.
        """
        transaction = self._transactions.claimed(claim)
        return (
            transaction.count,
            transaction.needs_adding
            or any(name in self._topics and self._topics[name].logs for name, _ in places),
            [place for place in places if not self._has_partition(*place)],
        )

    @query
    def transactions(self, ids: list[str] | None = None, *, only_open: bool = False) -> list[Transaction]:
        """Return the state of the given transactional ids, or of all ids in the order of their last change."""
        known = self._transactions.open if only_open else self._transactions.by_id
        return list(known.values()) if ids is None else [known[id] for id in ids if id in known]

    @query
    def overdue(self, now: int) -> list[Transaction]:
        """Return the open transactions that have exceeded their timeout at the log time `now`."""
        return [
            transaction
            for transaction in self._transactions.open.values()
            if now > transaction.changed + transaction.timeout_ms * 1000
        ]

    @query
    def open_before(self, time: int) -> Transaction | None:
        """Return the oldest open transaction if it began before the log time `time`, or else None."""
        oldest = next(iter(self._transactions.open.values()), None)
        return oldest if oldest is not None and oldest.changed < time else None

    @query
    def unstable(self, group: str) -> list[TopicPartition]:
        """Return the partitions for which an open transaction holds pending offsets of the group."""
        return [place for offsets in self._transactions.pending_offsets(group) for place, _ in offsets]

    @query(errors=[TopicsError])
    def producers(self, topic: str, partition: int) -> list[ProducerView]:
        """Return the idempotent producers that a partition tracks."""
        return self._store.producers(topic, partition)

    # -- record groups (see `statemachines.topics.spread`)

    @command(errors=[TopicsError])
    def announce_leader(
        self, context: Context, log: int, leader: Leader, ends: Ends, applied: int = 0
    ) -> None:
        """Register a record group and its leader. After a restore, lower the committed offsets that exceed `ends`.

        A new outbox begins above `applied`: a restored record group may be ahead of both the home and the clock.
        Only nodes should call this.

        After a restore without a consistent cut, record groups also adopt the home's list of topics and abort their
        open transactions.
        """
        if self._active_version < 3 or log < 1:
            raise TopicsError(
                Code.INVALID_REQUEST, "record groups are numbered from 1, and need version 3 of Topics"
            )
        if applied > _MAX_APPLIED and context.level >= RELEASE_0_6:
            raise TopicsError(Code.INVALID_REQUEST, f"no record group has applied instruction {applied}")
        if log not in self._outboxes.by_log and self._outboxes.checkpoint.entry == context.index > 0:
            # The snapshot after this entry must name only record groups that take part in the checkpoint.
            raise TopicsError(Code.COORDINATOR_LOAD_IN_PROGRESS, "a backup is beginning: try again")
        outbox = self._outboxes.announce(log, leader, max(context.log_time, applied))
        if not outbox.is_restoring:
            return
        outbox.is_restoring = False
        for group in self._groups.values():
            for name, offsets in group.offsets.items():
                for number, end in ends.get(self._topics[name].born, {}).items():
                    if number in offsets and offsets[number].offset > end:
                        offsets[number] = msgspec.structs.replace(offsets[number], offset=end)

    @command
    def confirm_instructions(self, receipts: dict[int, Receipt]) -> None:
        """Forget the instructions that these record groups have applied. Only nodes should call this."""
        for log, receipt in receipts.items():
            if (outbox := self._outboxes.by_log.get(log)) is not None:
                outbox.confirm(receipt.applied)
                self._deleted = max(self._deleted, receipt.deleted)

    @command(errors=[TopicsError])
    def add_written_partitions(self, context: Context, claim: Claim, places: list[TopicPartition]) -> None:
        """Add spread partitions to the transaction of a producer that writes without adding them first (KIP-890)."""
        transaction = self._transactions.claimed(claim)
        for place in places:
            transaction.check_added(*place)
        self.add_to_transaction(context, claim, places, None)

    @command
    def begin_checkpoint(self, context: Context) -> tuple[int, list[int]]:
        """Have all groups take matching snapshots for a backup (`HasCheckpoints`). Only nodes should call this.

        Producers and transactions continue meanwhile. If all replicas of a group lose their snapshots, the backup
        starts over. Like the other commands that coordinate record groups, this command needs the role `admin`.
        """
        if self._outboxes.checkpoint.entry != context.index:  # an entry has only one snapshot
            self._outboxes.begin_checkpoint(CheckpointAt(self._ids.generate(context), context.index))
        return self._outboxes.checkpoint.id, sorted(self._outboxes.by_log)

    @query
    def record_groups(self) -> dict[int, RecordGroupView]:
        """Return the leader and the progress of each record group, by its number.

        A partition of a spread topic is in a record group, so `append` and `read` reject it, and a subclass of
        `Topics` does not see its records. Call the group instead: see `statemachines.topics.record_group`.

        While a record group has no leader, deleting or configuring its topics times out, and takes effect when the
        group is back. New partitions avoid that group. With 100,000 undelivered instructions, the home rejects new
        partitions, settings and transactions for the group. Kafka's admin tools show a transaction with undelivered
        instructions as `PrepareCommit` or `PrepareAbort`. All records of a transaction are visible once its commit
        has returned. Before that, a reader may see them in one partition first.

        A node can serve a record group if it has a Kafka port, and if it and the home's leader reach each other. A
        leader that cannot serve hands over to a voter that can, whatever their priorities, so partitions work again
        about ten seconds after a network link breaks. Leadership returns to the preferred node once that node has
        been able to serve for ten election timeouts.
        """
        return {log: self._outboxes.by_log[log].view() for log in sorted(self._outboxes.by_log)}

    @query
    def awaited_instructions(self, subject: str) -> dict[int, int]:
        """Return the number of the last unconfirmed instruction about a subject, by record group."""
        return self._outboxes.awaited(subject)

    @query
    def awaited_by_offsets(self, group: str, places: list[TopicPartition]) -> list[dict[int, int]]:
        """Return, for a consumer group's offset in each partition, its last unconfirmed marker by record group."""
        earlier = self._outboxes.awaited(group_subject(group))
        return [earlier | self._outboxes.awaited(offset_subject(group, *place)) for place in places]

    @query
    def unconfirmed_markers(self, applied: dict[int, int]) -> list[tuple[str, Marker]]:
        """Return the markers above each record group's number in `applied`, with their transactional ids."""
        outboxes = self._outboxes.by_log
        return [each for log in sorted(outboxes) for each in outboxes[log].markers_after(applied.get(log, 0))]

    @query
    def next_instructions(self, log: int, applied: int) -> Delivery | None:
        """Return the instructions for a record group that was last seen at `applied`, or None if it has them all."""
        outbox = self._outboxes.by_log.get(log)
        return None if outbox is None else outbox.delivery_after(applied)

    @query
    def has_restoring_offsets(self, group: str) -> bool:
        """Return whether a consumer group has offsets that `announce_leader` may still lower."""
        restoring = {log for log, outbox in self._outboxes.by_log.items() if outbox.is_restoring}
        topics = self._groups[group].offsets if restoring and group in self._groups else ()
        return any(restoring.intersection(self._topics[name].logs) for name in topics)

    # -- links to other machines (see `statemachines.topics.links`)

    @command(errors=[TopicsError])
    def add_link(self, context: Context, link: Link, partitions: int = 1) -> None:
        """Define a link, unless it already exists. A missing target topic is created with `partitions` partitions."""
        if self._active_version < 3:
            raise TopicsError(Code.UNSUPPORTED_VERSION, "there are links once all nodes run this release")
        link = as_stored(link, context.level)
        if self._links.is_new(link):
            if link.written not in self._topics:
                in_home = {SPREAD: "false"} if self._outboxes.by_log else {}
                self.create(context, link.written, partitions, link.settings | in_home)
            self._links.add(link, context)

    @command
    def remove_link(self, name: str, written: str | None = None) -> bool:
        """Remove a link but keep its topics and table. Return whether a link was removed.

        If `written` is given, remove the link only if it writes to that topic.
        """
        return self._links.remove(name, written)

    @command(errors=[TopicsError])
    def advance_link(self, context: Context, name: str, advance: Advance) -> None:
        """Atomically append a link's records and store its new position. Fails if another worker got there first."""
        topic = self._links.advance(name, advance)
        for partition, batch in advance.batches:
            self.append(context, topic, partition, batch)

    @command
    def note_link(self, name: str, id: str, status: LinkStatus) -> None:
        """Store the status that a link's worker reports."""
        self._links.set_status(name, id, status)

    @query
    def links(self, topic: str | None = None) -> list[LinkState]:
        """Return the links of a topic, or all links if `topic` is None."""
        return [state for state in self._links.by_name.values() if topic in (None, state.link.topic)]

    @query
    def link_inputs(self) -> dict[str, int]:
        """Return, by the id of each link that fills a table, a number that grows when its topic has new records."""
        return self._links.inputs()

    # -- consumer groups

    @command
    def join(self, context: Context, group: str, member: Joining, *, first: bool) -> int:
        """Add a consumer to a group, or let it rejoin, and return a Kafka error code. `first` marks a new member id."""
        return self._use_group(group, context).join(
            member,
            first=first,
            legacy=context.level < RELEASE_0_3,
            partition_count=self._partition_count,
        )

    @command
    def sync(self, group: str, member: str, generation: int, assignments: list[tuple[str, bytes]]) -> int:
        """Store the group leader's partition assignments, and return a Kafka error code."""
        consumer_group = self._groups.get(group)
        return (
            Code.UNKNOWN_MEMBER_ID
            if consumer_group is None
            else consumer_group.sync(member, generation, assignments)
        )

    @command
    def leave(self, context: Context, group: str, member: str) -> int:
        """Remove a consumer that has left its group or timed out, and return a Kafka error code."""
        if group not in self._groups:
            return Code.UNKNOWN_MEMBER_ID
        return self._use_group(group, context).remove(member)

    @command
    def go_on(self, group: str, generation: int) -> None:
        """End the join phase that follows `generation`, and remove the members that have not rejoined."""
        if (consumer_group := self._groups.get(group)) is not None:
            consumer_group.force_next_generation(generation)

    @command
    def end_joining(self, group: str, generation: int) -> None:
        """End the join phase that follows `generation`, without waiting for the remaining members.

        Dynamic members that have not rejoined are removed, and static members stay until their sessions expire.
        Needs feature level 7. The older command `go_on` removes both kinds.
        """
        if (consumer_group := self._groups.get(group)) is not None:
            consumer_group.force_next_generation(generation, keep_static=True)

    @command
    def commit(
        self,
        context: Context,
        group: str,
        member: str,
        generation: int,
        instance: str | None,
        offsets: list[Commit],
    ) -> list[int]:
        """Commit a consumer group's offsets, and return a Kafka error code for each partition."""
        consumer_group = self._groups.get(group) or Group()
        code = consumer_group.may_commit(member, generation, instance)
        if code is not Code.NONE:
            return [code] * len(offsets)
        codes, valid = self._check_offsets(offsets)
        self._use_group(group, context).store_offsets(valid.items())
        self._transactions.drop_offsets(group, valid)
        return codes

    @command(errors=[TopicsError])
    def reset_offsets(
        self, context: Context, group: str, topic: str, born: int, offsets: dict[int, int]
    ) -> None:
        """Set the offsets of a consumer group without members, by partition: all of them, or none.

        `born` is the topic's `TopicView.born`, which spares a newer topic of the same name.

        The console sends this command after a preview, for the earliest or latest offset, a time or a number. Stop
        the consumers first, including those that assign partitions themselves and so are not members. You need the
        role `write` for the group.
        """
        self._check_born(topic, born)
        if self.phase(group) is not Phase.EMPTY:
            raise TopicsError(
                Code.NON_EMPTY_GROUP, f"the group {group!r} has members: stop its consumers first"
            )
        for partition, offset in offsets.items():
            self._store.check_listed(topic, partition)
            if not 0 <= offset < 1 << 63:
                raise TopicsError(Code.OFFSET_OUT_OF_RANGE, f"an offset is from 0 to 2**63 - 1, not {offset}")
        commits = [Commit(topic, at, Committed(offset, -1, "")) for at, offset in offsets.items()]
        self.commit(context, group, "", -1, None, commits)

    @command
    def delete_group(self, group: str) -> int:
        """Delete an empty consumer group and its offsets, and return a Kafka error code."""
        if group not in self._groups:
            return Code.GROUP_ID_NOT_FOUND
        if self._groups[group].members:
            return Code.NON_EMPTY_GROUP
        del self._groups[group]
        return Code.NONE

    @command(errors=[TopicsError])
    def delete_offsets(self, group: str, places: list[TopicPartition]) -> list[int]:
        """Delete a group's committed offsets, except in subscribed topics. Return an error code for each partition."""
        if (consumer_group := self._groups.get(group)) is None:
            raise TopicsError(Code.GROUP_ID_NOT_FOUND, f"there is no group {group!r}")
        if (subscribed := consumer_group.subscriptions()) is None:
            raise TopicsError(Code.NON_EMPTY_GROUP, "it has members, and they do not say what they read")
        codes = list[int]()
        for topic, partition in places:
            if not self._has_partition(topic, partition):
                codes.append(Code.UNKNOWN_TOPIC_OR_PARTITION)
            else:
                codes.append(
                    Code.GROUP_SUBSCRIBED_TO_TOPIC
                    if topic in subscribed
                    else consumer_group.delete_offset(topic, partition)
                )
        return codes

    @query
    def committed(self, group: str) -> list[Commit]:
        """Return a consumer group's committed offsets."""
        offsets = self._groups[group].offsets if group in self._groups else {}
        return [
            Commit(topic, at, committed)
            for topic, parts in offsets.items()
            for at, committed in parts.items()
        ]

    @query
    def phase(self, group: str) -> Phase:
        """Return a consumer group's rebalance phase, or `Phase.EMPTY` if the group does not exist."""
        return self._groups[group].phase if group in self._groups else Phase.EMPTY

    @query
    def standing(self, group: str, member: str) -> Standing | None:
        """Return one member's view of its consumer group, or None if the member is unknown."""
        return self._groups[group].member_view(member) if group in self._groups else None

    @query
    def check_member(self, group: str, member: str, generation: int, instance: str | None) -> int:
        """Return 0 if the member belongs to the group's current generation and need not rejoin, else an error code."""
        consumer_group = self._groups.get(group)
        return (
            Code.UNKNOWN_MEMBER_ID
            if consumer_group is None
            else consumer_group.check_member(member, generation, instance)
        )

    @query
    def groups(self, names: list[str] | None = None) -> list[GroupView]:
        """Return the named consumer groups, or all groups if `names` is None. Unknown names are skipped."""
        wanted = self._groups if names is None else [name for name in names if name in self._groups]
        return [_group_view(name, self._groups[name]) for name in wanted]

    @query
    def waits(self) -> list[Waits]:
        """Return the session and rebalance timeouts of every consumer group that has members."""
        return [
            Waits(
                name,
                group.phase is Phase.JOINING,
                group.generation,
                max(member.described.rebalance_ms for member in group.members.values()),
                [(id, member.described.session_ms) for id, member in group.members.items()],
            )
            for name, group in self._groups.items()
            if group.members
        ]

    # -- snapshots

    def last_attached_checkpoint(self) -> CheckpointAt:
        return self._outboxes.checkpoint

    def attached_numbers(self) -> list[int]:
        return sorted(self._outboxes.by_log)

    def summarize_attached(self, group: RecordGroup) -> Summary:
        return Summary(group.receipt().applied, group.ends())

    def match_attached(self, number: int, summary: Summary | None) -> AttachedMatch:
        outbox = self._outboxes.by_log.get(number) or Outbox()
        return match_record_group(number, summary, outbox, self._topics, self._groups)

    def capture(self) -> snapshot.View:
        brokers, transactions = list(self._brokers.values()), list(self._transactions.by_id.values())
        head = snapshot.Head(brokers, [], self._groups, transactions, self._deleted, self._links.saved())
        head.last_id, head.spread = self._ids.last, self._outboxes.saved()
        head.deleted_names = self._deleted_names
        return snapshot.capture(head, self._topics)

    def state_parts(self, view: snapshot.View, detail: str) -> Iterable[tuple[str, Iterable[bytes]]]:
        if detail == "quick":
            return [(self.name, [snapshot.common_head(view)])]
        return snapshot.common_parts(view)

    def write(self, view: Any) -> Iterator[bytes]:
        return snapshot.write(view)

    def write_shared(self, view: snapshot.View) -> Iterator[bytes | SharedFile]:
        return snapshot.write_shared(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self._restore(*snapshot.read(chunks))

    def restore_shared(self, chunks: Iterable[bytes | SharedFile], version: int) -> None:
        self._restore(*snapshot.read_shared(chunks))

    def _restore(self, head: snapshot.Head, fill: snapshot.Fill) -> None:
        self._brokers = {broker.node: broker for broker in head.brokers}
        self._groups, self._deleted, self._deleted_names = head.groups, head.deleted, head.deleted_names
        self._ids = IdSource(head.last_id)
        self._store.restore(head, fill, {})
        self._outboxes = Outboxes(
            self._topics, head.spread if isinstance(head.spread, SavedOutboxes) else None
        )
        self._transactions = Transactions(
            self._topics, self._groups, self._ids, self._outboxes, head.transactions
        )
        self._links = Links(self._topics, head.links)

    @property
    def dropped_bytes(self) -> int:
        return 0 if self._store.folder is None else self._store.folder.removed_bytes

    def _report_disk_usage(self) -> tuple[int, int, int, float]:
        return self._store.disk_usage()

    def use_scratch_folder(self, folder: Path) -> None:
        self._store.folder = RecordFolder(folder)

    def remove_scratch_files(self) -> None:
        """Do nothing: each record file is deleted as soon as nothing refers to it."""

    def attach_log_clock(self, clock: LogClock) -> None:
        self._store.clock = clock.applied

    def shift_times(self, gap: int) -> None:
        """Add the gap between two leaders' clocks to all stored log times, so that nothing expires early."""
        if self._active_version < 2:
            return
        self._store.shift_times(gap)
        for group in self._groups.values():
            group.used += gap
        self._transactions.shift_times(gap)
        self._links.note_new_leader()

    def begin_history(self, context: Context) -> None:
        """Skip the ids of a lost history, and fence the transactional producers and group members of the backup."""
        self._ids.begin_history(context)
        self._transactions.fence_all()
        self._outboxes.begin_history(context.log_time, self._known_after)
        # A member would commit offsets of lost records, and its group would skip the new records at these offsets.
        for group in self._groups.values():
            if group.members:
                group.remove_all()
                group.used = context.log_time

    def reach_version(self, version: int) -> None:
        self._active_version = version

    def reach_feature_level(self, level: int) -> None:
        self._store.level = level

    def snapshot_version(self, version: int) -> int:
        """Return the version to record in a snapshot. Older classes can read it, as they ignore unknown fields."""
        return min(self.version, version)

    # -- helpers

    def _offline_nodes(self) -> set[int]:
        return {node for node, broker in self._brokers.items() if broker.away}

    def _spread_option(self, settings: dict[str, str]) -> tuple[bool, dict[str, str]]:
        if self._outboxes.by_log:
            return split_spread_option(settings)
        if SPREAD not in settings or self._store.level < RELEASE_0_5:
            return False, settings
        is_spread, settings = split_spread_option(settings)
        if is_spread:
            reason = f"{SPREAD}=true needs record groups: add them with `raftlog topics spread`"
            raise TopicsError(Code.INVALID_CONFIG, reason)
        return False, settings

    def _check_born(self, name: str, born: int) -> None:
        if self._store.topic(name).born != born:
            raise TopicsError(Code.UNKNOWN_TOPIC_ID, f"{name!r} was deleted and made again")

    def _check_partition_limit(self, partitions: int) -> None:
        if partitions < 1:
            raise TopicsError(Code.INVALID_PARTITIONS, "a topic has one partition at least")
        if sum(topic.count for topic in self._topics.values()) + partitions > MAX_PARTITIONS:
            reason = f"all topics together have {MAX_PARTITIONS:,} partitions at most"
            raise TopicsError(Code.INVALID_PARTITIONS, reason)

    def _known_after(self, name: str) -> int:
        """Return the highest producer id that may have written to a deleted topic of this name."""
        deleted = self._deleted_names
        return self._deleted if deleted is None or name in deleted.names else deleted.unlisted

    def _add_partitions(self, name: str, count: int, context: Context) -> None:
        topic = self._topics[name]
        # Producers often get their ids before the topic is created. Treat them as known to be new, so that their
        # first batches must start at sequence 0 and cannot overtake each other.
        known_after = self._known_after(name) if self._active_version >= 3 else context.identity
        for number in range(topic.count, topic.count + count):
            topic.partitions[number] = Partition(self._store.folder, known_after)
        topic.apply_cleanup_policy()

    def _partition_count(self, topic: str) -> int:
        return self._topics[topic].count if topic in self._topics else 0

    def _has_partition(self, topic: str, partition: int) -> bool:
        return 0 <= partition < self._partition_count(topic)

    def _check_offsets(self, offsets: list[Commit]) -> tuple[list[int], dict[TopicPartition, Committed]]:
        """Validate offsets to commit. Return an error code for each offset, and the valid offsets by partition."""
        codes: list[int] = [self._commit_code(commit) for commit in offsets]
        valid = (commit for commit, code in zip(offsets, codes, strict=True) if not code)
        return codes, {(commit.topic, commit.partition): commit.committed for commit in valid}

    def _commit_code(self, commit: Commit) -> Code:
        if not self._has_partition(commit.topic, commit.partition):
            return Code.UNKNOWN_TOPIC_OR_PARTITION
        return (
            Code.OFFSET_METADATA_TOO_LARGE
            if len(commit.committed.metadata) > _MAX_METADATA_LENGTH
            else Code.NONE
        )

    def _use_group(self, name: str, context: Context) -> Group:
        group = self._groups.setdefault(name, Group())
        group.used = context.log_time
        return group

    def _unused_groups(self, now: int) -> Iterator[str]:
        for name, group in self._groups.items():
            if not group.members and group.used < now - _GROUP_RETENTION_MICROS:
                yield name


def _group_view(name: str, group: Group) -> GroupView:
    members = [(member.described, member.assignment) for member in group.members.values()]
    return GroupView(name, group.protocol_type, group.phase, group.generation, group.protocol, members)
