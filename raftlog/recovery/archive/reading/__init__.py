"""Everything that reads an archive.

- `history`: maps moments to log positions, and reads entries.
- `past`, `class_loader`: rebuild a state machine at a position.
- `sharded_past`: routes queries to the past states of shards.
- `commands`, `bisection`, `debugger`: list, search and debug past commands.
- `comparison`: replays with other code or without some commands, and reports the differences.
- `consistent_cut`, `restore`: choose matching states of all state machines, and write them as a backup.
- `inspection`: summarizes and verifies an archive.
"""
