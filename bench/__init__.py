"""Benchmarks: raftlog beside etcd, PySyncObj and a yardstick without Raft, and beside the machine's floor.

- `python -m bench` puts one load on every system. `systems` lists them. `system_run` starts the nodes of one and the
  load generator (`load`), a process of its own; `report` prints the figures.
- Modules that say `python -m bench.NAME` in their docstring are commands of their own, such as `bench.failover`.
- `command`, `processes`, `turns` and `writers` are what these commands share.

The figures are no tests: the exit code is 0 for any ratio.
"""

import sys

if (
    sys.platform != "linux" and sys.argv[0] == "-m"
):  # as a command: tests import parts of the package anywhere
    sys.exit(
        "The benchmarks read processor time and memory from Linux's /proc: run them in a container or a VM."
    )
