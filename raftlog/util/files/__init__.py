"""Helpers for files: syncs, permissions, free space, changes and stray files."""
