"""The benchmark of breadth, which `python -m bench` runs.

Each module of `sections` describes some loads, and gives them to a `Meter`. A section runs in a `worker` process, which
imports raftlog from one checkout. `comparison` lets the workers of two checkouts measure in alternation, and `results`
pairs their figures.

A worker runs this package's code with the other checkout's raftlog. So a section imports what the previous release
lacks only after a check.
"""
