"""`Sql`, a replicated SQLite database, with its clients and its shell `raftlog sql`.

On the nodes:
- `machine`: the state machine; `values` and `errors` have its data types.
- `transactions`: interactive transactions.
- `write_check`: recognizes the writes that may need large temporary files.
- `cdc`, `change_recorder`, `write_graph`, `subscribers`: change data capture.
- `link_commands`, `links`: links between tables and topics.
- `rqlite`, `console`: the HTTP API and the console page.

In clients:
- `dbapi`, `sqlalchemy_dialect`, `sqlalchemy_async`, `django`: database drivers.
- `changes`: the stream of row changes.
- `cli`, `script_runner`, `dump`, `csv_import`, `csv_output`: the shell, scripts, dumps and CSV files.
"""

from statemachines.sql.errors import SqlError
from statemachines.sql.machine import Rows, Sql, Statement
from statemachines.sql.values import MOST_BYTES, Blob, Value, quoted

__all__ = ["MOST_BYTES", "Blob", "Rows", "Sql", "SqlError", "Statement", "Value", "quoted"]
