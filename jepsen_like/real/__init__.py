"""Fault injection tests on real processes, with real sockets, disks and clocks.

- `system`: the interface that a system under test implements.
- `trial`: the options and the results of a run.
- `nodes/`: raftlog nodes as local processes. `control` is the protocol between the runner and those processes.
- `containers/`: raftlog nodes in Docker containers.
- `network/`: the links between nodes, which can be cut, delayed and made to lose packets.
- `faults/`: fault schedules, and the nemesis that injects them. `jepsen_like.faults` defines the faults.
- `runs/`: a single run with its clients and checks, and matrices of runs.
- `rehearsal/`: the production rehearsal, which runs the deployment guide's cluster under untidy traffic.
- `releases/`: the rehearsal of releases, which deploys an application again and again under checked load.
- `application/`: the proxies between a user's application and the nodes.
- `raft_cluster`, `async_cluster`: the clusters behind the pytest fixtures. `handles` has the objects that they return.
- `in_process`: the fixture's single node inside the test's process.
- `discovery`: lets clients without addresses find the cluster of a test.
- `state_check`: compares the replicas' states at the end of a test.
"""
