"""The feature levels of the releases, and what a replay must know of each.

A log holds no other levels below the newest one. `level < RELEASE_0_4` means that a release before 0.4.0 has written
the entry, which must then run without what is listed for 0.4.0. Level 1 is that of the first build of 0.1.0.
"""

RELEASE_0_1 = 3
"""The feature level of the second build of 0.1.0.

- Nearly every exception becomes the result FAULT, and does not stop the replica.
- Results may contain dicts whose keys are not strings. Snapshots share files.
"""

RELEASE_0_2 = 6
"""The feature level of 0.2.0.

- A cluster may have several groups. Commands may set timers.
- `Context.monotonic` excludes the time between leaders. A command's random seed also depends on log time.
- Lost sessions are remembered. The digest covers whether a migration has failed.
- Errors with their own `__init__`, and objects with private fields, are serialized in full.
- A snapshot stores the state of several base classes and their subclass as one map.
- SQL behaves identically under every SQLite build and Python version. Scripts run in order, and rebuilding a table
  keeps the rows that refer to it; any other drop of a referenced table fails. `Sql` has interactive transactions and
  change data capture.
- `Locks` cleans up ended sessions and expired leases in batches, and maintains `untold` and `left_out`.
"""

RELEASE_0_3 = 7
"""The feature level of 0.3.0.

- A state machine may be sharded, and live on only some of the nodes.
- A session belongs to its caller, and commands may have idempotency keys.
- `StateMachine.begin_history` is called, so that the ids of a lost history are skipped.
- A command may contain a default that its annotation forbids, as in `x: int = None`.
- SQL has the pragmas `user_version` and `application_id`, a class's `sql_functions`, and the functions of Django 6,
  Airflow, MLflow and peewee. `returning` gives the declared types of columns. A transaction has its own pragmas and
  limits, and a command's growth is limited. `drop table` runs foreign key actions.
- A command for one source of changes leaves the triggers of other sources alone. A sink's `Delivery` may use `rules`,
  `replaces` and `defers`. Links have the option `schemas`.
- `KeyValue` has transactions, leases and bulk deletion.
- Topics take batches of `MAX_BATCH_BYTES`, and treat static members as Kafka does.
"""

RELEASE_0_4 = 9
"""The feature level of 0.4.0.

- An existing state machine may be placed and split. Groups have an outbox for handlers. Backups have format 2.
- Every node records the results of the entries that it applies, to check its replay.
- An idempotency key is recognized across HTTP and the other entrances. Commands may read `Context.unique_id`.
- A `KeyboardInterrupt` that a command raises itself is an ordinary fault.
- A subclass of a declared error may contain the types that msgspec lacks.
- SQL is split and classified by SQLite's tokens. A change of views reloads the schema, whose order some pragmas reveal.
  The drop of a table that has a copy runs no foreign key actions. A repeated commit is recognized. Digests cover the
  order of rows, and the pages of a result share their random values.
- `KeyValue` has past versions and quotas.
"""

RELEASE_0_5 = 10
"""The feature level of 0.5.0.

- The log names the code that runs its commands, and holds digests of the state and the numbers of its shard.
- A migration that fails changes nothing. Any entry removes expired idempotency keys.
- A command finds the state's cached properties empty. `model_copy`, `replace` and `setattr` convert or reject mistyped
  values. The events and timers of ready-made state machines survive a subclass's declared error.
- `drop table` obeys `pragma foreign_keys`, and otherwise warns of lost rows. A table whose index or generated column
  has a date function can be dropped or renamed. Results do not depend on the statements that a connection has prepared.
- Recorded changes always add up to a table's rows, and lose their values once all subscribers have confirmed them.
  Sinks notice that their table was replaced.
- `KeyValue` has `roll_back_key`, and a value keeps its expiry if a subclass's `_write` raises.
- Topics call a batch a duplicate only with proof, erase the bytes of deleted records, and reject a negative partition.
  A marker delays only its transaction's offsets. The gap between two terms does not age tombstones. `SPREAD` may be
  `false` before there are record groups.
"""

RELEASE_0_6 = 11
"""The feature level of 0.6.0.

- A switch also names the libraries, the data files and the release of its code. Snapshots share the files of tables.
- Commands may use `Context.now`, `Context.savepoint`, and `copy` and `|` on a table.
- A mistyped value fails a command only if it stays in the state. A change of a row is stored, or lasts for the whole
  call, or fails the command. What a subclass passes to an inherited method is converted.
- A migration fails if it forgets a filled attribute, or leaves one that varies.
- Sessions and idempotency keys store whether a command with a fault was rolled back.
- A table that a rename replaces keeps its referring rows, and all other drops warn. `or replace` behaves as in SQLite,
  unless it can reach a recorded table. A new unique index starts a new snapshot of its table's sources. Recorded
  changes include what `before` triggers did to their row, and mark the gaps that `raise(fail)` may leave.
- Topics limit the number at which an outbox begins.
"""
