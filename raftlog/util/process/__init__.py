"""Helpers for this process: its start and exit, limits, threads, forks and hash seed."""
