"""Benchmarks that show what more nodes, shards and state machines cost and gain."""
