"""Kafka-compatible topics, partitions, consumer groups and transactions on the replicated log.

`raftlog docs topics` is the guide, and `Topics` describes the rarer cases. This text describes what Kafka's clients
may meet.

Broker ids start at 1, and every broker reports itself as the controller. Partitions have no leader epochs, and an
assignment of replicas has no effect. If a request has an unsupported version, the node closes the connection and logs
the client's name.

If a batch is not committed within the timeout of its Produce request, the response is `REQUEST_TIMED_OUT`, and the
batch may still be appended. A timeout of 0 sets no limit. If the cluster rejects a request, for example without a
majority, the error code depends on the request:

- Produce: `NOT_ENOUGH_REPLICAS`.
- Fetch, ListOffsets, DeleteRecords and DescribeProducers: `NOT_LEADER_OR_FOLLOWER`.
- Requests of consumer groups and transactions: `NOT_COORDINATOR`.
- Changes of topics and settings, and WriteTxnMarkers: `REQUEST_TIMED_OUT`.

Unsupported features have these error codes:

- The new consumer protocol and share groups: `UNSUPPORTED_VERSION`.
- ACL requests: `SECURITY_DISABLED`.
- SCRAM and GSSAPI: `UNSUPPORTED_SASL_MECHANISM`.
- Changes of quotas or broker settings, and requests for group and logger settings: `INVALID_REQUEST`.
- `LogAppendTime`, timestamp limits and tiered storage: `INVALID_CONFIG`.
- Leader elections: `ELECTION_NOT_NEEDED`.
- Reassignments: `INVALID_REPLICA_ASSIGNMENT`.
- `__consumer_offsets` and `__transaction_state`: `INVALID_TOPIC_EXCEPTION`.

The nodes do not advertise DescribeTopicPartitions, DescribeQuorum, AlterReplicaLogDirs, UpdateFeatures,
OffsetForLeaderEpoch, delegation tokens, streams groups or client telemetry. A client either works without them or
raises its own error.

You may meet these bugs in clients:

- kafka-python 3.0 can raise `KafkaConnectionError` from `poll` just after a node dies. Call `poll` again.
- kafka-python 3.0 reads nothing if rejoining its group outlasts one `poll`. Give `poll` a timeout of several seconds.
- kafka-python 3.0 hangs in `commit_transaction` or `send_offsets_to_transaction` if it cannot connect to the
  coordinator. Add your own timeout, and then create a new producer.
- Faust 0.15 can drop fetched records while a worker restores a table, whichever processing guarantee you set.
- `@platformatic/kafka` 1.35 cannot fetch records. Use version 2.12.
- librdkafka 2.16 can discard its own metadata request if a node dies in a consumer's first second, and then does not
  join its group for a minute or more. Restart such a consumer.
- aiokafka lets a consumer commit offsets in a transaction after it has lost its partitions (KIP-447). Give each input
  partition its own transactional id.
"""

# The modules of this package:
# - `machine`: the state machine `Topics`. Start here. Its argument and result types are in `messages`.
# - `store`, `topic`, `partition`, `segments`, `append_buffer`: record storage, from the top down.
# - `batch`, `records`, `compression`: Kafka's record batch format.
# - `producers`, `consumer_groups`, `transactions`, `link_state`, `ids`: the rest of the replicated state.
# - `fetch`, `isolation`: reading records. `compaction`: log compaction. `snapshot`: the snapshot format.
# - `settings`, `errors`, `roles`: topic configs, Kafka's error codes, and access control.
# - `check_reporter`: shows the checks that could not run.
# - `kafka`: the front end that speaks Kafka's wire protocol.
# - `outboxes`, `instructions`, `record_group`, `cut_matching`: the state of spread topics. `spread`: the nodes' part.
# - `links`: connectors between topics and other state machines.
# - `cli`, `console`, `console_*`: the `raftlog topics` command and the console pages.

from statemachines.topics.machine import Topics

__all__ = ["Topics"]
