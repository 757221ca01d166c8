"""The benchmarks.

- `python -m bench` times every feature through every interface (`breadth`), also beside another checkout.
- `python -m bench.peers` compares rates and latencies with etcd, PySyncObj and a pipeline without Raft.
- Modules whose docstring says `python -m bench.NAME` are separate commands, such as `bench.failover` and those in
  `scale` and `campaigns`.
- `harness` has the code that these commands share.

Benchmarks are not tests: a slow result still exits with code 0.
"""

import sys

if (
    sys.platform != "linux" and sys.argv[0] == "-m"
):  # as a command: tests import parts of the package anywhere
    sys.exit(
        "The benchmarks read processor time and memory from Linux's /proc: run them in a container or a VM."
    )
