"""The node tier's nemesis, which injects a plan's faults into a simulated cluster.

- `nemesis`: schedules the faults and dispatches each by type.
- `hosts`, `links`: host faults and network faults.
- `operator_actions`: membership changes, transfers, backups and group changes.
- `placement_actions`: drains, pauses and changes of the number of replicas.
- `move_scenarios`: scripted faults that depend on the progress of a move.
- `split_actions`: splits, and the faults that wait for their steps.
- `maintenance`, `maintenance_checks`: an operator who trusts the nodes' signals, and the checks of the outcome.
- `active_faults`: ends faults that have a duration.
"""
