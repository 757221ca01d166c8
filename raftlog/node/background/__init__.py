"""Keeps slow work off the event loop, in threads and in forks."""
