"""The production rehearsal: the deployment guide's cluster on real processes, under checked load and untidy traffic.

- `run`: one rehearsal from start to report. `report` has its options and its result.
- `deployment`: three nodes, nginx and an archiver. `configuration` builds their files from the manual, `program`
  runs each of them, and `blobs` and `cells` stand for users' state machines.
- `loads`: the checked workloads, and the entrances through which their clients connect.
- `disturbances/`: storms, renewals, broken connections, malformed requests and restarts.
- `monitor`: watches exits, logs and metrics. `growth` finds leaks in samples of a process's resources.
"""
