"""Detectors that observe a state machine while it runs.

- `side_effects`: clocks, randomness, files, sockets and processes.
- `effect_watch`: warns of the same effects on the real nodes of local and test clusters.
- `key_access`: the entries of `ByKey` attributes that a call uses.
- `import_time_reads`: values that a module reads from outside at import time.
- `global_mutation`: changes to globals and class attributes.
- `environment`: varies the time zone, thread and directories of a replay.
- `divergence`: the line at which two replicas diverge.
- `timeout`: step and time limits.
- `tracing`: the line that raised an exception or returned a result.
"""
