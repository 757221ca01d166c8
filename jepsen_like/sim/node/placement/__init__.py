"""Placed and sharded groups in a node-tier run.

- `decisions`: checks each change of placement against the reports that the placer has received.
- `replicas`: checks deleted and re-created replicas, and delivers their old messages again.
- `operator`: drains, pauses and changes of the number of replicas.
- `scenarios`: scripted faults that depend on the progress of a move.
- `convergence`: checks that the cluster becomes whole and balanced after the faults.
"""
