"""CSV import for `.import` in `raftlog sql`. It detects the file's format, and never changes a cell's value.

- `importer`: validates the file, creates the table and inserts the rows.
- `sheet`: finds the separator, header and footer.
- `rows`: splits lines into cells.
- `cells`, `columns`: infer the types of cells and columns.
- `totals` finds rows that sum up other rows, and `notation` says how `--csv` writes values.
"""
