"""Runs state machine code in another Python process: for snapshots by replay, `check_machine` and the laboratory.

- `process`: `Worker` starts a subprocess and exchanges messages with the `ParentProcess` object inside it.
- `calls`: the messages with which a parent calls the methods of an object in its worker.
- `machine_import`: `Importable` tells that subprocess how to import and construct the state machine.
- `fork`: `Fork` is the alternative for code that cannot be imported.
"""

from raftlog.util.lazy_import import exported_names as _exported_names

# Lazy, because clients need only `machine_import`.
lazy from raftlog.util.worker.machine_import import Importable as Importable
lazy from raftlog.util.worker.machine_import import NotImportable as NotImportable
lazy from raftlog.util.worker.machine_import import describe_machine as describe_machine
lazy from raftlog.util.worker.machine_import import importing_machine as importing_machine
lazy from raftlog.util.worker.machine_import import load_machine_factory as load_machine_factory
lazy from raftlog.util.worker.machine_import import refuse_if_importing as refuse_if_importing
lazy from raftlog.util.worker.process import ParentProcess as ParentProcess
lazy from raftlog.util.worker.process import Worker as Worker
lazy from raftlog.util.worker.process import WorkerEnded as WorkerEnded

__all__ = list(_exported_names(globals()))
