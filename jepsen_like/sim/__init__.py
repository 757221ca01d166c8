"""Deterministic simulation of whole clusters: one seed determines the faults, the clients and the whole run.

- `plan` holds the inputs of a run, `verdict` its result and `trace` its events. The faults are in
  `jepsen_like.faults`.
- `swarm` generates plans from seeds, `campaign` runs many seeds, and `shrinker` minimizes a failing plan.
- `core` runs a plan on bare Raft cores, and `node` on whole nodes. `tiers` selects between the two.
- `invariants` checks both tiers, and `machines` has the state machines of the node tier.
- `explore` is a model checker that tries every order of events in a small cluster.
- `disk_image`, `ready`, `notation` and `event_text` are shared by the simulator, the explorer and golden scripts.
"""

import raftlog as raftlog  # `raftlog.util.process.startup` must precede the other imports
