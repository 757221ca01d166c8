"""The secondary indexes of tables. An index is a function of a table's stored rows, and nothing else writes to it.

- `index_type`: validates a declaration, and encodes its entries.
- `stored_index`: the entries of one index, and how they are built from all rows.
- `upkeep`: changes the entries together with their rows, and shows a call its own changes.
"""
