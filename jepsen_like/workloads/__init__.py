"""Workloads for real runs: the operations that clients invoke under faults, and the checkers for the history.

- `workload`: the `Workload` protocol and its usual base class.
- `registry`: the workloads by command-line name.
- `register`, `grow_set`, `list_append`, `bank`, `lock`, `queue`, `counter`, `watch`, `http_txn`: one workload each.
- `rest_register`, `sql_append`, `topic_log`, `topic_transactions`: the workloads of the production rehearsal.
- `http_client`: an HTTP client that retries at other nodes. `kafka_client` is a minimal client of the Kafka port.
- `kv_transactions`, `kv_history`: transactions, leases, live copies and past versions of the key-value store,
  for `simulate`.
- `subscriptions`: the check of subscriptions, which `watch` shares with the simulator.
"""
