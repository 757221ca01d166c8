"""Checkers that test a recorded history of any system for linearizability and other consistency guarantees.

- `history`: events and operations in Jepsen's terms (invoke, ok, fail, info). `formats` reads and writes them.
- `linearizable`: the search for a linearization, as in Knossos. `models` has the sequential specifications.
- `transactions`: the search for dependency cycles between list-append transactions, as in Elle.
- `specialized`: checkers for one kind of object each, which need no search.
- `checkers`: every checker under its command-line name.
- `verdict`, `errors`, `values`: result types, exceptions, and hashable forms of values.
"""

from jepsen_like.check.errors import Malformed, Unreadable, UnsupportedHistory
from jepsen_like.check.formats import FORMATS, read_edn_history, read_jepsen_log, read_kv_edn, write_edn
from jepsen_like.check.formats.edn import Keyword, edn, read_edn
from jepsen_like.check.formats.events import with_keys
from jepsen_like.check.formats.jsonl import read_jsonl, write_jsonl
from jepsen_like.check.history import UNKNOWN, Event, EventType, History, Operation, Unknown, Value
from jepsen_like.check.linearizable import Impossible, LegalPrefix, Linearizability, check_linearizable
from jepsen_like.check.linearizable.visualization import picture
from jepsen_like.check.models import (
    MODELS,
    CasRegister,
    Counter,
    GrowSet,
    KeyValue,
    MultiRegister,
    Mutex,
    Queue,
    Register,
)
from jepsen_like.check.models.model import ILLEGAL, Illegal, Model, SequentialModel, State
from jepsen_like.check.specialized.bank import check_bank
from jepsen_like.check.specialized.counter import check_counter
from jepsen_like.check.specialized.fenced_lock import check_fenced_lock
from jepsen_like.check.specialized.set_full import check_set_full
from jepsen_like.check.specialized.total_queue import check_total_queue
from jepsen_like.check.specialized.unique_ids import check_unique_ids
from jepsen_like.check.specialized.watch import Batch, Change, Stream, check_watch
from jepsen_like.check.transactions import CONSISTENCY, check_list_append
from jepsen_like.check.verdict import Anomaly, Finding, Verdict

__all__ = [
    "CONSISTENCY",
    "FORMATS",
    "ILLEGAL",
    "MODELS",
    "UNKNOWN",
    "Anomaly",
    "Batch",
    "CasRegister",
    "Change",
    "Counter",
    "Event",
    "EventType",
    "Finding",
    "GrowSet",
    "History",
    "Illegal",
    "Impossible",
    "KeyValue",
    "Keyword",
    "LegalPrefix",
    "Linearizability",
    "Malformed",
    "Model",
    "MultiRegister",
    "Mutex",
    "Operation",
    "Queue",
    "Register",
    "SequentialModel",
    "State",
    "Stream",
    "Unknown",
    "Unreadable",
    "UnsupportedHistory",
    "Value",
    "Verdict",
    "check_bank",
    "check_counter",
    "check_fenced_lock",
    "check_linearizable",
    "check_list_append",
    "check_set_full",
    "check_total_queue",
    "check_unique_ids",
    "check_watch",
    "edn",
    "picture",
    "read_edn",
    "read_edn_history",
    "read_jepsen_log",
    "read_jsonl",
    "read_kv_edn",
    "with_keys",
    "write_edn",
    "write_jsonl",
]
