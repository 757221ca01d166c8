"""Splits, classifies and rewrites SQL text, without running it.

- `replacements`: finds the tables that a drop and a rename replace.
- `write_effects`: finds what a write can reach.
"""
