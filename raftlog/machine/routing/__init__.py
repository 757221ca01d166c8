"""Names a cluster's state machines, and finds the group or the shard of a call or a key.

- `division`, `split_risks`: how a class's state divides in a split, and what a split would break.
- `key_routes`: the keys of a call in a form that two classes can compare.
"""
