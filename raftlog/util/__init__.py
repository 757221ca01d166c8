"""General-purpose helpers that all other packages may use.

- `clock`, `timestamps`, `units`: the system clocks; parsing and formatting of times, durations and sizes.
- `text`, `files`: reading text files; syncs, permissions and free space.
- `event_loop`, `process`, `worker`: helpers for asyncio, for this process and for worker processes.
- `syntax_trees`, `annotations`: parsing Python source in any thread; reading annotations and signatures.
- `picklable_error`: exceptions that cross processes.
- `first_run`, `tracebacks`, `waiting`: what people see of the user's code, of its exceptions, and of long waits.
- `redirect`: replaces a built-in function, also for code that already refers to it.
- `log_events`: the stable names of log events.
- `failpoints`: fault injection for tests.
- `lazy_import`: the names that a package exports lazily, and hiding slow optional packages.
"""
