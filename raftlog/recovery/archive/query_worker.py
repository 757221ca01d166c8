"""A worker process that runs the console's queries against one state machine at one past moment.

The only argument is a scratch directory. The node first sends the locations of the cluster's archives, the cluster
id, the state machine's name and the moment. The worker responds with an error message, or with an empty string when
it is ready. It then responds to each query with a result or an error message.
"""

import os
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from raftlog.machine.call_errors import CallError
from raftlog.recovery.archive.archive import Archive
from raftlog.recovery.archive.errors import ArchiveError
from raftlog.recovery.archive.reading.past import Past
from raftlog.util.process.process_exit import exit_despite_threads
from raftlog.util.worker import ParentProcess
from raftlog.util.worker.process import lower_priority


def main() -> None:
    """Rebuild the requested state, and serve queries until the node closes the pipe."""
    node = ParentProcess()
    lower_priority()
    if (request := node.receive(tuple[list[str], int, str, str])) is None:
        return
    places, cluster, machine, moment = request
    with ExitStack() as stack:
        try:
            past: Past[Any] = stack.enter_context(_first_readable(places, cluster).at(moment, machine))
        except (ArchiveError, ValueError) as error:
            node.send(str(error))
            return
        node.send("")
        while (query := node.receive(bytes)) is not None:
            try:
                node.send(past.read(query))
            except (CallError, ArchiveError) as error:
                node.send(str(error))
    exit_despite_threads(0)


def _first_readable(places: list[str], cluster: int) -> Archive:
    """Open the first readable archive of this cluster among `places`. Raises ArchiveError if there is none."""
    key, reasons = os.environ.get("RAFTLOG_ARCHIVE_KEY") or None, []
    for place in places:
        try:
            archive = Archive(place, key=key, scratch=Path(sys.argv[1]), on_note=lambda text: None)
        except (ArchiveError, OSError) as error:
            reasons.append(str(error))
            continue
        if archive.history.files.identity.cluster_id == cluster:
            return archive
        reasons.append(f"{place} is the archive of another cluster")
    raise ArchiveError(f"this node cannot read the archive: {'; '.join(reasons)}")


if __name__ == "__main__":
    main()
