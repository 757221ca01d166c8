"""The write barrier, which makes every call a transaction on ordinary objects. Only shards intercept reads.

- `state`: `TrackedState`, which begins, commits and rolls back the calls of one instance.
- `plan`: which attributes of a class are tracked, and how.
- `undo_log`: the writes of the running call.
- `containers`, `objects`, `heaps`: make dicts, lists, sets, stored objects and `heapq` log their writes.
- `key_lookups`: in a shard, fails a lookup that misses another shard's key.
- `adoption`: the containers and objects that belong to a state.
- `commit`: checks what a command has written, and adopts its new values.
- `trackers`, `container_trackers`, `record_trackers`: what a commit does for each annotated type.
- `tracker_builder`: derives those trackers from an annotation.
- `write_digest`: hashes what each commit has changed, so that replicas can be compared.
- `value_tree`: walks and copies values by their classes.
- `new_values`, `object_image`, `tripwires`: let a savepoint restore the new values, which log no writes yet.
- `rollback`: whether a command with a fault has changed nothing.
"""
