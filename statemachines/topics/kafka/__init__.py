"""The Kafka wire protocol for `Topics`: translates Kafka requests into commands and queries.

- `front_end`: the entry point, with the table of handlers and the periodic tasks. Start here.
- `cleaner`: retention, compaction, and the entries that let an idle log age.
- `connection`, `sasl`: framing, pipelining and authentication on one connection.
- `apis`, `schema`: the supported requests, and the codec that is generated from their descriptions.
- `record_requests`, `group_requests`, `transaction_requests`, `metadata_requests`, `topic_requests`,
  `config_requests`, `unsupported_requests`: the request handlers.
- `routing`, `topic_list`, `responses`, `fetch_sessions`, `notifier`, `acl_operations`: helpers for the handlers.
"""

from statemachines.topics.kafka.front_end import FrontEnd

__all__ = ["FrontEnd"]
