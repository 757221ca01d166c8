"""SQL functions that return the same value on all replicas."""
