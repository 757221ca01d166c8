"""Ready-made state machines. They import only the public names of raftlog, so they also serve as examples.

- `kv`, `lock`, `queue`, `sql`, `topics`: a key-value store, locks, a job queue, SQLite and Kafka-compatible topics.
- `counter`, `register`, `bank`, `lists`, `sets`: small state machines for learning and for consistency tests.
- `held`: the client-side helpers for holding a lock.
- `conversions`: lets Python callers pass text and `timedelta`s.
- `cli_arguments`, `console`: what the command-line plugins share, and the console's pages for queues and locks.
"""

import raftlog as raftlog  # `raftlog.util.process.startup` must precede the other imports
