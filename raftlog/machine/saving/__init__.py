"""Serializes a state machine's state into a snapshot, and restores it.

- `strategy`: chooses how a class is saved, and combines base classes that save themselves.
- `attributes`: saves and restores annotated attributes.
- `marks`: `ByKey` and `Copied`, which say how a split divides an attribute.
- `plain_data`: captures dicts and lists cheaply, and encodes them in chunks.
- `stream_format`: the framing and checksum of a snapshot stream.
- `shared_file`: immutable files that snapshots refer to instead of copying them.
- `scratch_space`: files that wait in memory for disk space, and a reserve of space for snapshots.
"""
