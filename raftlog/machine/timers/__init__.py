"""Timers of state machines: calls that a command has set for a later time."""
