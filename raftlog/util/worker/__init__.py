"""Runs state machine code in another Python process: for snapshots by replay, `check_machine` and the laboratory.

- `process`: `Worker` starts a subprocess and exchanges messages with the `ParentProcess` object inside it.
- `calls`: the messages with which a parent calls the methods of an object in its worker.
- `machine_import`: `Importable` tells that subprocess how to import and construct the state machine.
- `fork`: `Fork` is the alternative for code that cannot be imported.
"""

from typing import TYPE_CHECKING

from raftlog.util.lazy_import import lazy_getattr

if TYPE_CHECKING:
    from raftlog.util.worker.machine_import import (
        Importable,
        NotImportable,
        describe_machine,
        importing_machine,
        load_machine_factory,
        refuse_if_importing,
    )
    from raftlog.util.worker.process import ParentProcess, Worker, WorkerEnded
else:  # clients need only `machine_import`
    __getattr__ = lazy_getattr(
        __name__,
        {
            "Importable": "raftlog.util.worker.machine_import",
            "NotImportable": "raftlog.util.worker.machine_import",
            "ParentProcess": "raftlog.util.worker.process",
            "Worker": "raftlog.util.worker.process",
            "WorkerEnded": "raftlog.util.worker.process",
            "describe_machine": "raftlog.util.worker.machine_import",
            "importing_machine": "raftlog.util.worker.machine_import",
            "load_machine_factory": "raftlog.util.worker.machine_import",
            "refuse_if_importing": "raftlog.util.worker.machine_import",
        },
    )

__all__ = [
    "Importable",
    "NotImportable",
    "ParentProcess",
    "Worker",
    "WorkerEnded",
    "describe_machine",
    "importing_machine",
    "load_machine_factory",
    "refuse_if_importing",
]
