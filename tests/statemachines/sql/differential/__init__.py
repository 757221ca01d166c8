"""A differential test of the DB-API driver against `sqlite3`. docs/contributing/checkers.md explains how to run it.

- `statements` generates SQL.
- `program` runs that SQL on a connection, and records what the program has learned in a `history`.
- `faulty_client` delays, duplicates and interrupts the driver's requests.
- `simulation` runs several programs on a cluster in virtual time.
- `reference` replays the history on `sqlite3`.

A seed has about 500 transactions on four connections, and one node or three. The faults are late, duplicated and
unanswered requests, exceptions at any point of the driver, and changes of leader. A test fails as invalid if one of
its faults never occurred. The following must hold:

- A committed transaction is applied once, and SQLite returns the same columns, rows, errors, `rowcount` and
  `lastrowid`.
- Any other transaction has no effect, and one state between its start and its end explains its results. After a
  failure or `close()`, its last positive row counts and new ids are exempt.
- A failed statement has no effect beyond that on SQLite. After an exception such as `KeyboardInterrupt`, it may have
  run.
- In rounds without faults, the write lock has one holder, who gets no conflict. A waiter gives up after its
  `timeout`.
- At the end, each replica has the same schema and rows as SQLite.

Virtual time has no threads, so the simulation covers neither garbage collection of connections nor slow queries in
the background. Tables are rebuilt only while no other connection writes.
"""
