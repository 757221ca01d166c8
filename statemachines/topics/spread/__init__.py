"""Spread topics, whose partitions are in *record groups* (`raftlog docs topics#spreading`).

`Topics` is the *home*. It keeps the catalog, consumer groups and transactions, and decides every change in one command.
Record groups learn those decisions from numbered instructions. In code, the number of a group is a `log`, because
"group" means a consumer group here.

This outbox takes the place of a two-phase commit. Instructions cannot fail, and a record group applies each directly
after its predecessor, so any node may deliver, and a deposed coordinator can do no harm. Admission to a transaction is
replicated and checked in `append`, because an earlier check would race with the marker. Every restore sends a `Reset`
and the catalog, so that restores with and without a consistent cut run the same code.

- `courier`: delivers instructions. `leadership`: the duties of a record group's leader. `locator`: finds partitions.
- `admission`: adds partitions to transactions at their first batch.
"""
