"""`SqlMachine`: state machines whose state is an SQLite database.

- `machine`: the `SqlMachine` base class. Start here.
- `database`: `Database`, which methods use as `self.db`. Its parts are `transactions` (commands and queries),
  `trials` (dry runs), `statements` (single statements), `foreign_keys`, `schema` and `connection`, whose `activity`
  says what is running.
- `row_ids`: rejects the largest rowid. `slow_statements`: statistics for operators.
- `authorizer`: rejects nondeterministic statements and limits their steps.
- `command_limits`: the limits on steps and growth. `deferred_keys`: predicts whether a dry run could commit.
- `deterministic_functions`, `orm_functions`, `program_functions`, `datetime_functions`, `regexp`: SQL functions that
  return the same value on all replicas. `user_functions`: the functions that a class adds.
- `query_watch`: stops a query whose caller has left, or whose temporary files grow too large.
- `disk_space`: decides whether the changes of a dry run would fit on the disk.
- `recent_commits`: the transactions that were applied last.
- `replacements`: finds the tables that a drop and a rename replace. `table_drops` keeps the rows that refer to them,
  by means of `hidden_keys`, and `broken_references` checks those rows.
- `replacing_writes`: keeps `or replace` from running actions and triggers. `write_effects` finds what it can reach.
- `tokenizer`, `classifier`: split SQL text and classify statements.
- `scripts`: splits scripts into commands. `sql_text`: rewrites statements and expressions.
- `errors`: the exceptions of this package. `requirements`: rejects an SQLite library that is too old.
"""

from raftlog.util.lazy_import import exported_names as _exported_names

# What `raftlog.add_ons` asks for, and what other add-ons may use.
lazy from raftlog.sql.checks.table_leaves import state_leaves as state_leaves
lazy from raftlog.sql.checks.unordered_sql import find_defect as find_defect
lazy from raftlog.sql.database_file import fill_file as fill_file
lazy from raftlog.sql.machine import SqlMachine as SqlMachine

__all__ = list(_exported_names(globals()))
