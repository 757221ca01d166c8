"""General-purpose helpers that all other packages may use.

- `clock`, `timestamps`, `units`: the system clocks; parsing and formatting of times, durations and sizes.
- `text`, `file_watcher`, `fsync`: reading text files, detecting file changes, durable syncs.
- `free_space`: the free space of a file system, which may be unknown.
- `private_files`: the permissions of files that hold data.
- `stray_files`: folder listings without the files that other programs leave behind.
- `event_loop`, `native_threads`, `worker`: asyncio helpers, OS threads under gevent, worker processes.
- `fork_safety`: the processes that cannot use gRPC, such as forks of a process that does.
- `process_limits`: the limits on memory and open files, and stacks that are large enough for SQLite's recursion.
- `startup`, `process_exit`: the check of the operating system, SIGTERM for a container's first process, and threads
  that would outlast the program.
- `syntax_trees`, `annotations`: parsing Python source in any thread; reading annotations and signatures.
- `picklable_error`, `resource_errors`: exceptions that cross processes; exhausted threads and file descriptors.
- `first_run`, `tracebacks`, `waiting`: what people see of the user's code, of its exceptions, and of long waits.
- `redirect`: replaces a built-in function, also for code that already refers to it.
- `hash_seed`: the seed behind the order of sets, and the restart with another seed.
- `log_events`: the stable names of log events.
- `failpoints`: fault injection for tests.
- `lazy_import`: the names that a package exports lazily, and hiding slow optional packages.
"""
