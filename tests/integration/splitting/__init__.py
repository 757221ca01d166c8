"""Tests of splitting shards, and of placing existing state machines."""
