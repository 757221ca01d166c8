"""Detectors that observe a state machine while it runs.

- `host_reads`: the environment, the locale and other values of one host, which the sandbox cannot make equal.
- `key_access`: the entries of `ByKey` attributes that a call uses.
- `import_time_reads`: values that a module reads from outside at import time.
- `global_mutation`: changes to globals and class attributes.
- `environment`: varies the time zone, thread and directories of a replay.
- `divergence`: the line at which two replicas diverge.
- `timeout`: step and time limits.
- `tracing`: the user's code, and the line that raised an exception or returned a result.
"""
