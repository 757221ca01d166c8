"""Spread topics, whose partitions are in *record groups* (`raftlog docs topics#spreading`).

`Topics` is the *home*. It keeps the catalog, consumer groups and transactions, and decides every change in one command.
Record groups learn those decisions from numbered instructions. In code, the number of a group is a `log`, because
"group" means a consumer group here.

- `courier`: delivers instructions. `leadership`: the duties of a record group's leader. `locator`: finds partitions.
- `admission`: adds partitions to transactions at their first batch.
"""
