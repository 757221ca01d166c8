"""Tests of `raftlog.shards.placement`."""
