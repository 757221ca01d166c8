"""Names a cluster's state machines, and finds the group or the shard of a call or a key."""
