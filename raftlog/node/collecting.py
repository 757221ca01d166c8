"""The former path of `raftlog.node.gc_tuning`, for type checkers.

At run time, `raftlog.util.aliases` serves this path instead.
"""

from raftlog.node.gc_tuning import GcTuner as Collector

__all__ = ["Collector"]
