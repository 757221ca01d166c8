"""Derives a cluster's status, warnings and figures from the status replies of its nodes.

- `figures`: how rows of figures are declared and shown.
- `redundancy`: how many replicas of each group run and have caught up, and which nodes may stop.
"""
