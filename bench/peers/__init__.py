"""Compares raftlog with etcd, PySyncObj and two baselines.

The baselines are the *yardstick*, a replication pipeline without Raft, and the *floor*, the cost of single disk,
gRPC and codec operations.

`python -m bench.peers` runs the same workloads on every system in `systems`. `system_run` starts a system's nodes and
the load generator process (`load`). `figures` aggregates the results, and `report` prints them.
"""
