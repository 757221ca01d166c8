"""Testing of users' state machines on simulated clusters: `simulate`, and the pytest mark and fixture built on it.

Import the public names from `jepsen_like`.

- `simulate`, `pytest_mark`: the entry points, which run a state machine under many seeds. `seed_runner` runs
  the seeds of `simulate`.
- `client`, `cluster`: the objects that a workload or a marked test calls.
- `injector`: the faults that a marked test injects. `application_links` has those of its applications.
- `user_code`: the user's arguments. `outcome`: the report and the exceptions.
- `seeds` chooses the seeds, and `plans` generates the faults for each seed. `progress` shows how many have run.
- `simulation`: the run of one seed, which begins by adding the shards.
- `checked_run`: runs one seed, then replays the log to check for determinism.
- `user_workload`: connects the simulator to the user's workload and checks. `generated_workload` is the default
  workload.
- `monitored_machine`: wraps the user's state machine to detect errors, and handles the no-op calls of `probe`.
- `shrinker`: reduces a failure to a few calls, using `local_replay` to run them without a cluster.
"""

import raftlog as raftlog  # `raftlog.util.process.startup` must precede the other imports
