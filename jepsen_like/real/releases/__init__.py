"""The rehearsal of releases: a Django application on real nodes, released again and again under checked load.

- `plan`: the seeded releases, how each goes out, and when nodes are killed.
- `environment`: builds a release's wheels and virtual environment from the templates in `application/`.
- `hosts`: the nodes and the clients as processes, each in an environment of its own.
- `rollout`: the operator, who follows the manual and the messages of `raftlog status`.
- `model`: checks what the clients saw against what the cluster stores.
- `run`: one rehearsal from start to report.
"""
