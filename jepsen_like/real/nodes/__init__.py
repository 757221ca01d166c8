"""Raftlog nodes as local processes, and clusters of such nodes.

In the test runner:

- `system`: raftlog as a system under test.
- `cluster`: a cluster of processes. `cluster_base` holds the parts shared with container clusters.
- `host`: starts and controls the process of one node. `child_process` signals any program, and waits for it.
- `credentials`: the certificates and the access list of a cluster with TLS.

In each node process:

- `node_process`: the entry point, which runs a server and handles control messages.
- `faulty_clock`, `faulty_disk`: a clock and a disk with injectable faults.
- `coordinator`: the state machine of group 0, if all others are placed.
- `broken_builds`: planted bugs that a run must catch.
"""
