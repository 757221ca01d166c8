"""Kafka-compatible topics, partitions, consumer groups and transactions on the replicated log.

- `machine`: the state machine `Topics`. Start here. Its argument and result types are in `messages`.
- `store`, `topic`, `partition`, `segments`, `append_buffer`: record storage, from the top down.
- `batch`, `records`, `compression`: Kafka's record batch format.
- `producers`, `consumer_groups`, `transactions`, `link_state`, `ids`: the rest of the replicated state.
- `fetch`, `isolation`: reading records. `compaction`: log compaction. `snapshot`: the snapshot format.
- `settings`, `errors`, `roles`: topic configs, Kafka's error codes, and access control.
- `check_reporter`: shows the checks that could not run.
- `kafka`: the front end that speaks Kafka's wire protocol.
- `outboxes`, `instructions`, `record_group`, `cut_matching`: the state of spread topics. `spread`: the nodes' part.
- `links`: connectors between topics and other state machines.
- `cli`, `console`, `console_*`: the `raftlog topics` command and the console pages.
"""

from statemachines.topics.machine import Topics

__all__ = ["Topics"]
