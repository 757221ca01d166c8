"""What only the data of earlier releases needs. Logs must replay with the same results, so never fix a rule here.

Today's code enters this package by guarded calls. A lazy import must be resolved before commands run, because an import
can fail on one replica only. This file must import nothing.

`levels` is the table of the released feature levels. `raftlog.sql.past` has the rules of SQL.

- `mistyped_fields`, `state_search`: at level 11, undo a partial update that leaves a mistyped value in the state.
- `stray_values`: mistyped values that a command has spread to other places.
- `error_handlers`: whether the running line is under a handler of TypeError.
- `default_dicts`: removes the keys that a query adds by reading a `defaultdict`, where no write barrier does.
- `declared_errors`: the encodings and the name collisions of declared errors.
- `level10`: when a long call forgets the rows of a table. `__init__` runs under these rules at every level.
- `likely_renames`: which removed attributes fail a migration at level 11.
- `catalog_paths`: the fields of calls under a code from before the history of calls.
- `former_code`: the identity by which the logs of release 0.5.0 name a class.
- `contested_names`: keeps stored classes loadable whose bases collide with a ready-made base.
- `stored_imports`: resolves the former module paths and names that stored sources import.
"""
