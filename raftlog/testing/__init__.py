"""Deterministic simulation: whole nodes in one process, with simulated disks, network and time, from one seed.

- `loop`, `clock`: an event loop in virtual time, and each host's clocks.
- `determinism_guard`: rejects real clocks, entropy and threads during a simulation.
- `network`: delays, loss and partitions. `transport` (between nodes), `client_link` (to clients) and `admin_port` (to
  operators) run on it.
- `disk`, `disk_contents`, `journal`: an in-memory disk, and the states that a power failure may leave.
- `volatile_disk`: a real disk that loses unsynced data when its process is killed.
- `server`: the production server behind these in-memory ports.
- `offload`, `memory_store`: stand-ins for worker threads and for an archive's store.
- `instance_time`: `set_time`, for the unit tests of users' classes.
"""

lazy from raftlog.testing.instance_time import set_time as set_time
