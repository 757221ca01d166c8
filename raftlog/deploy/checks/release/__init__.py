"""Checks a release against a running cluster before any node stops (`raftlog check-release`).

Each check calls what a node calls during a deployment, on a private copy of the cluster's data.

- `release_check`: runs all checks for one state machine. Start here.
- `findings`: what the checks report.
- `cluster_copy`: downloads the snapshots, the recent entries and the sources of the code in force.
- `state_check`: the takeover of one group's state, and its migration.
- `behavior_check`: compares the results and the shard keys of recorded commands with those of the code in force.
- `old_clients`: finds the calls that clients of the code in force can no longer make.
"""
