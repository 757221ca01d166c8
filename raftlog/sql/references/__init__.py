"""Foreign keys, and what drops and replacements do to the rows that refer to others.

- `table_drops`: keeps the rows that refer to a replaced table, by means of `hidden_keys`.
- `broken_references`: checks those rows.
- `replacing_writes`: keeps `or replace` from running actions and triggers.
"""
