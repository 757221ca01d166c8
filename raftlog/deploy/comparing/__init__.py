"""Upgrade checks: replay recorded commands through two versions of a class, and compare the outcomes.

`check_upgrade` runs this check in a test, and a node runs it when it starts with a changed class.

- `comparison`: finds the first command that behaves differently. Start here.
- `replay`: runs the commands through one version.
- `flatten`, `diff`: turn results and states into named leaves, and compare those.
- `schema`, `report`: describe what a class declares, and explain a difference to its author.
- `moved_keys`: finds a call that the new version of a sharded class sends to another shard.
- `process_comparison`: the comparison for a starting node, with each version in its own process.
- `code_era`: finds the snapshots and commands of the previous class.
- `recorded_results`: checks that the old class still gives the acknowledged results.
- `source_store`, `recorded_commands`: load the previous class and the commands from the data directory.

Earlier code also runs for real, in a standby and wherever a state is rebuilt outside a node.

- `helper`: the process that runs stored sources.
- `log_replay`, `stepping`: the replay of archives and salvage, which gives each entry to its own code.
"""
