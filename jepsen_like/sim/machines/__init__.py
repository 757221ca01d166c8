"""The state machines that node-tier runs use, with failing commands and classes to upgrade to.

- `kv_v1`, `kv_unversioned_edit`, `kv_v2`: three successive classes of a key-value store.
- `sql`, `topics`: a SQL database and topics.
- `journals`: the state machine that is split.
- `combined`: the classes of plans that combine features.
- `library`: the library that those classes use, and that deployments change.
- `shelves`, `shelf_model`, `table_journals`: a class with tables, its model, and the journals that include it.
- `registry`: the classes, by the name that a plan uses.
"""

import logging

# The journals' short delays do mean microseconds. An edit of that module would change the trace hashes of seeds.
logging.getLogger("raftlog.timers").addFilter(
    lambda record: "machines/journals.py" not in record.getMessage()
)
