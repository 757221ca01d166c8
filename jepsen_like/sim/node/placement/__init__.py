"""The checks of placed and sharded groups during a node-tier run.

- `decisions`: checks each change of placement against the reports that the placer has received.
- `replicas`: checks deleted and re-created replicas, and delivers their old messages again.
- `splits`: checks the steps of splits, and that parents stay sealed.
"""
