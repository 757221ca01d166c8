"""Tries a split without making it. `raftlog.shards.splitting` makes real splits.

A trial repeats live calls on copies of the state. It is local to each node and only reads the log, so it cannot change
a result.

- `dry_run`: divides a copy of one replica's state, once.
- `trials`: begins, saves, reports and ends a node's trials.
- `replica_trial`: checks the live calls of one replica during a trial.
"""
