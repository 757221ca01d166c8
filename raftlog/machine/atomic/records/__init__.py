"""The rows of a table as bytes: their keys, their records, and the files that hold those."""
