"""Tests of state machines that are sharded, or placed on some of the nodes."""
