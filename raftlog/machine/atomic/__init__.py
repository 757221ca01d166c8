"""Tables, whose rows exist only as bytes between two calls.

In this package, an atomic class is one with a `Store`: the class has a table, or says `atomic=True`. Its other
attributes are live objects under the write barrier of `raftlog.machine.tracking`. They are bytes only for the replay of
feature levels 10 and 11.

- `table`: `Table`, the mapping that users see.
- `index`: `Index`, which users declare and search.
- `indexes`: the entries of indexes, and their upkeep.
- `wiring`: turns a class's attributes into descriptors, and its methods into transactions.
- `state`: the snapshots and migrations of such a class.
- `conversion`: converts stored rows to other types, and between tables and dicts.
- `store`: the tables of one instance, and the beginning and end of its calls.
- `transaction`: the rows that one call has fetched or assigned.
- `sweeping`: when a long call forgets rows.
- `savepoints`: rolls back the rows that a block within a call has changed.
- `access`: reads, measures, divides and releases a state between calls.
- `read_tracker`: which rows a watched query has read.
- `key_index`: finds the watched queries that have read a changed key.
- `paging`: the built-in query behind the pages of rows in the console and in `raftlog tables`.
- `comparison`: finds the rows that a long call has not changed.
- `outline`: finds untouched rows sooner, if a loop has decoded them.
- `value_codec`, `limits`: the encoding of values, and the max sizes of keys and values.
- `round_trip`: the values that need no trial decoding before they are stored.
- `records`: a table's encoded rows, and the files that hold them.
- `table_stream`: the chunks of a snapshot with tables.
"""
