"""The rows of a table as bytes: their keys, their records, and the files that hold those.

- `index_base`: the part of an index that snapshots share.
- `derived_rows`: a converted or divided table, which is built ahead of time and then kept up to date.
"""
