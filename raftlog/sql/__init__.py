"""`SqlMachine`: state machines whose state is an SQLite database.

- `machine`: the `SqlMachine` base class. Start here, or at DESIGN.md.
- `database`: `Database`, which methods use as `self.db`. Its parts are `transactions` (commands and queries),
  `trials` (dry runs), `statements` (single statements), `schema` and `connection`. `activity` says what is running.
- `database_file`: the scratch files of SQLite, their read views and their snapshot streams.
- `row_ids`: rejects the largest rowid. `slow_statements`: statistics for operators.
- `authorizer`: rejects nondeterministic statements and limits their steps.
- `command_limits`: the limits on steps and growth. `deferred_keys`: predicts whether a dry run could commit.
- `functions`, `references`, `text`: deterministic SQL functions, foreign keys, and the analysis of statements.
- `query_watch`: stops a query whose caller has left, or whose temporary files grow too large.
- `disk_space`: decides whether the changes of a dry run would fit on the disk.
- `recent_commits`: the transactions that were applied last.
- `checks`, `past`: the part of SQL in `check_machine`, and the rules of earlier releases.
- `errors`: the exceptions of this package. `requirements`: rejects an SQLite library that is too old.
"""

from raftlog.util.lazy_import import exported_names as _exported_names

# What `raftlog.add_ons` asks for, and what other add-ons may use.
lazy from raftlog.sql.checks.table_leaves import state_leaves as state_leaves
lazy from raftlog.sql.checks.unordered_sql import find_defect as find_defect
lazy from raftlog.sql.database_file import fill_file as fill_file
lazy from raftlog.sql.machine import SqlMachine as SqlMachine

__all__ = list(_exported_names(globals()))
