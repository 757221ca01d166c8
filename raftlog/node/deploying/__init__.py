"""Changes a group's code at one log entry, so that new code never runs old commands.

A node whose code is not in force is a *standby*: it votes and stores entries, and a helper follows the log with the
earlier code. Once a majority of the voters has the same new code, the leader appends a mark and holds all commands. The
standbys *cross*: each stores the old code's snapshot at the mark, and restores it with its own class. One of them then
begins a term with the switch. An attempt that fails leaves no switch in the log, and the old code goes on.

- `deployer`: a replica's side of all this, and its messages to the leader. Start here.
- `standby`: follows the log with the earlier code, rehearses, and crosses.
- `switching`: the leader decides when to switch, and conducts the crossing.
- `candidates`: which code comes next, and in which parts the hosts may differ.
- `evidence`: whose replay may cross when no node runs the code in force.
- `migration_retry`: when the leader retries a migration that a pending timer has failed.
- `takeover_check`, `restore_check`: the node's class loses nothing of a state, in a crossing or after a restore.

`raftlog.node.codes` is the port through which a node identifies its classes, and reaches earlier code.
"""
