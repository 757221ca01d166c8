"""Ready-made state machines. They import only the public names of raftlog, so they also serve as examples.

- `kv`, `lock`, `queue`, `sql`, `topics`: a key-value store, locks, a job queue, SQLite and Kafka-compatible topics.
- `counter`, `register`, `bank`, `lists`, `sets`: small state machines for learning and for consistency tests.
- `held`, `kv_watch`, `kv_copy`: client-side helpers for holding a lock, watching keys and keeping a live copy of keys.
- `kv_http`, `kv_roles`, `kv_index`: the REST routes of `kv`, its roles for a key prefix, and its bulk deletion.
- `kv_cli`, `cli_arguments`, `console`: command-line plugins and web console pages.
"""

import raftlog as raftlog  # makes the former paths of modules work, see `raftlog.util.aliases`
