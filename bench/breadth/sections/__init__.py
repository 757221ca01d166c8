"""The sections of the benchmark of breadth. Each is a module with `async def measure(meter)`."""

from typing import Final

SECTIONS: Final = {
    "rates": "writers and readers of kv over gRPC, per second",
    "tables": "a table in one process, beside sqlite3",
    "rows": "a table on nodes, beside a dict; large results",
    "interfaces": "BlockingClient, HTTP and the command line, beside Client",
    "watches": "watched rows and scans, and events",
    "machines": "the queue, locks, read levels and the history of kv",
    "sql": "the DB-API, beside sqlite3 and kv",
    "topics": "a Kafka producer and consumer, beside kv",
    "shapes": "nested and wide rows, and long keys, in one process and on nodes",
    "transports": "TLS and direct ports, beside plain gRPC",
    "rollback": "a class with a dict, beside plain Python",
    "indexes": "a declared and a handwritten index, beside sqlite3",
    "renames": "renamed and converted fields, beside plain fields",
    "operations": "import, export, backup, restore and restart",
    "tools": "imports, the simulator and a test with a cluster",
}
"""The summary of each section, in the order of a run."""
