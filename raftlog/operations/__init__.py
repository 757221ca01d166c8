"""The former path of `raftlog.admin`, for type checkers.

At run time, `raftlog.util.aliases` serves this path instead.
"""
