"""The former path of `statemachines.kv.live_copy`, for type checkers."""

from statemachines.kv.live_copy import BlockingLiveCopy, LiveCopy

__all__ = ["BlockingLiveCopy", "LiveCopy"]
