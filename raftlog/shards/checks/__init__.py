"""Verifies that a state and its calls behave the same after a split.

- `division`: the dry run of a split, which nodes use too.
- `shadow_shards`, `shard_results`: run calls on a state and on its divided copies, and compare the results.
- `call_coverage`: which of those calls have failed, and so were not checked.
"""
