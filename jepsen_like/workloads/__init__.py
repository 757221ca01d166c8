"""Workloads for real runs: the operations that clients invoke under faults, and the checkers for the history.

- `workload`: the `Workload` protocol and its usual base class.
- `registry`: the workloads by command-line name.
- `register`, `grow_set`, `list_append`, `bank`, `lock`, `queue`, `counter`, `watch`, `http_txn`: one workload each.
- `http_client`: the client of `http_txn`, which retries at other nodes.
- `kv_transactions`: transactions, leases and live copies of the key-value store, for `simulate`.
- `subscriptions`: the check of subscriptions, which `watch` shares with the simulator.
"""
