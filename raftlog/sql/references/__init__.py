"""Foreign keys, and what drops and replacements do to the rows that refer to others."""
