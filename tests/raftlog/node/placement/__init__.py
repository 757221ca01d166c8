"""Tests of `raftlog.node.placement`."""
