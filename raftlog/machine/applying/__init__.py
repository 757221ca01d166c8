"""Applies committed entries to the state machines of a group, and answers queries.

- `applier`: `Applier`, the entry point.
- `command_runner`: runs the commands of one entry in time slices.
- `faults`: decides whether an exception becomes a result or stops the replica.
- `isolation`: gives the user's code the same interpreter settings on every thread.
- `partial_updates`, `state_classes`: convert what `model_copy`, `replace` and `setattr` put into the state's objects.
- `error_handlers`: whether the running line is under a handler of TypeError.
- `stray_values`: mistyped values that a command has spread to other places.
- `mistyped_fields`, `state_search`: undo such an update if a command leaves its mistyped value in the state.
- `default_dicts`: removes the keys that a query adds by reading a `defaultdict`.
- `class_versions`, `fingerprint`: which version of the user's class runs, and a hash of its source.
- `group_state`, `snapshot_check`: restore a snapshot, and verify a new one.
- `takeover`, `table_takeover`, `stored_names`: restore a snapshot of other code, and check that nothing is lost.
- `state_parts`, `state_digests`: hash the state, so that replicas can compare it.
- `atomic_access`: reads an atomic state from other threads, and deletes the files of discarded states.
- `children`: divides the state into the first snapshots of a split's children.
- `workspace`: holds the copies and snapshots that a division needs, in memory or in files.
- `handler_modules`, `class_warnings`: find handlers that would not run, and other mistakes that would show late.
- `dependencies`: the libraries, variables and files that a class uses.
"""
