"""Generates calls from the annotations of a state machine's methods, for tests without a workload.

- `values`, `patterns`: single arguments.
- `calls`: encoded commands and queries.
- `state_calls`: queries for the keys of an existing state.
- `logs`: whole logs with times, guided by running the calls.
"""
