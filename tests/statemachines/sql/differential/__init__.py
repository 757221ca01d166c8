"""A differential test of the DB-API driver against `sqlite3`. docs/contributing/checkers.md explains how to run it.

- `statements` generates SQL.
- `program` runs that SQL on a connection, and records what the program has learned in a `history`.
- `faulty_client` delays, duplicates and interrupts the driver's requests.
- `simulation` runs several programs on a cluster in virtual time.
- `reference` replays the history on `sqlite3`.
"""
