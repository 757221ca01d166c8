"""Runs the handlers of state machines' events while this node leads.

- `runner`: takes events from the outbox, and records each success or failure.
- `calls`: the commands and queries that a handler sends.
- `loop`: the event loop on which users' functions run.
"""
