"""Backups: the state of a cluster in one file, from which a new cluster can be created.

- `format`: the file format. Start here.
- `writer`, `reader`: write a file atomically; read and verify it.
- `online`: back up a running cluster.
- `rotation`: keep the newest backups in a folder.
- `restore`: create the data directories of new nodes from a backup.
- `splits`: keeps a backup consistent while shards split.
- `salvage`, `offline_node`: make a backup from the stopped nodes of a cluster that has lost its quorum.
- `sqlite_conversion`: convert between backups and SQLite files.
- `table_export`, `table_columns`: write the tables of a restored state to an SQLite file.
"""
