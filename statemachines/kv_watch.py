"""The former path of `statemachines.kv.watch`, for type checkers."""

from statemachines.kv.follower import InitialScan, store_wide
from statemachines.kv.watch import MOST, PAGE_KEYS, Present, Watch, load_prefix

__all__ = ["MOST", "PAGE_KEYS", "InitialScan", "Present", "Watch", "load_prefix", "store_wide"]
