"""Upgrade checks: replay recorded commands through two versions of a class, and compare the outcomes.

`check_upgrade` runs this check in a test, and a node runs it when it starts with a changed class.

- `comparison`: finds the first command that behaves differently. Start here.
- `replay`: runs the commands through one version.
- `diff`: compares the named leaves of results and states.
- `schema`, `report`: describe what a class declares, and explain a difference to its author.
- `moved_keys`: finds a call that the new version of a sharded class sends to another shard.
- `process_comparison`: the comparison for a starting node, with each version in its own process.
- `code_era`: finds the snapshots and commands of the previous class.
- `recorded_results`: checks that the old class still gives the acknowledged results.
- `recorded_commands`: loads the commands from the data directory.
"""
