"""Stores the sources of classes, and runs them again: in a standby, and wherever a state is rebuilt outside a node.

- `helper`: the process that runs stored sources.
- `log_replay`, `stepping`: the replay of archives and salvage, which gives each entry to its own code.
"""
