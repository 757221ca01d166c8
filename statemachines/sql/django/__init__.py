"""The Django database backend for the replicated SQLite database: `ENGINE = "statemachines.sql.django"`.

The backend differs from an SQLite file in these ways, in addition to those of `raftlog docs sql-drivers#django`:

- `__regex` and `__iregex` do not support lookaround or backreferences.
- Time zone rules come from the host that runs Django.
- `UUID7()` reads the clock once for each statement, so the values of one statement are in random order.
- A statement is limited to 1 MB. For large rows, pass `batch_size` to `bulk_create` and `bulk_update`.

`base` has the connection, `creation` the test databases, and `operations` the handling of time zones.
"""
