"""The rules under which the SQL of earlier releases replays. Results must stay the same, so never fix a rule here.

- `copy_tracker`: tells the drop of a rebuild from a plain drop, at levels 9 to 11. `table_copies` and
  `legacy_table_copies` have its rules.
- `drop_losses`: warns of the rows that the actions of a drop have removed.
- `legacy_classifier`: classifies statements without SQLite's tokens. Migrations use these rules at every level.
"""
