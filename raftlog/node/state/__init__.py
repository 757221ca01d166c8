"""A replica's state: how it is built and verified, and whether it may be used.

- `standing`: the standings of a state, and the table of what each allows. Start here.
- `replica_state`: the owner, which derives the standing from the components below.
- `log_feeder`, `apply_queue`: read committed entries, and apply them in time slices.
- `restorer`: rebuilds the state from a snapshot.
- `quarantine`: withholds results that may differ from those of other replicas.
- `replay_check`, `state_recorder`: record results and digests, and halt a replay that differs.
- `marks`: puts digests into the log, and verifies a replay against them.
- `level_gate`: keeps the data of an old release from being served until its feature level has risen.
- `state_comparison`: compares the whole state with those of other replicas.
- `table_space`: keeps tables from filling the disk.
"""
