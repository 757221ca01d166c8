"""CSV import for `.import` in `raftlog sql`. It never changes a cell's value, and rejects what is ambiguous.

- `importer`: validates the file, creates the table and inserts the rows.
- `rows` splits lines into cells, `sheet` finds the separator and header, and `footer` the notes and totals.
- `cells` and `columns` infer types, and `notation` says how `--csv` writes values.
"""
