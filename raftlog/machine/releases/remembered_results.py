"""`RememberedResults`: finds the results of idempotency keys that the running class would misread.

A result with named fields shows by itself which release has written it. A result whose fields are encoded by position
does not. So once a release has reordered the fields of an output, each new result is marked with its outline.

The results in sessions need no check: only their first caller reads them, whose class the writer has accepted.
"""

import zlib

import msgspec

from raftlog.core.deployment import Deployment
from raftlog.machine.builtin.idempotency import MarkedResult
from raftlog.machine.call_layout import Part, compare, why_misread
from raftlog.machine.releases.call_history import outputs_in
from raftlog.machine.result import Kind, Result
from raftlog.machine.typed_machine import Machine, method_name_in


class RememberedResults:
    """Compares remembered results and errors with the outlines in one deployment's history."""

    def __init__(self, deployment: Deployment | None) -> None:
        self.deployment = deployment
        self._eras = outputs_in(deployment)
        self._writers = {
            path: writers
            for path, eras in self._eras.items()
            if len(writers := dict.fromkeys(outline for era in eras for outline in era.outlines)) > 1
        }
        """The outlines of each output that has changed."""
        self._reordered = {
            path
            for path, writers in self._writers.items()
            for reader in self._eras[path][-1].outlines
            if any(compare(writer, reader, path).is_reordered for writer in writers)
        }

    def marked(self, machine: object, call: bytes, result: Result) -> Result:
        """Return the result of a call that `machine` has just run, in the form in which to remember it."""
        if self._reordered and (output := self._output(machine, call, result)) is not None:
            path, outline = output
            if path in self._reordered:
                return MarkedResult(result.kind, result.body, _mark_of(outline))
        return result

    def would_misread(self, machine: object, call: bytes, result: Result) -> bool:
        """Return whether `machine` would misread the remembered result of a call."""
        if not self._writers or (output := self._output(machine, call, result)) is None:
            return False
        path, reader = output
        mark = result.mark if isinstance(result, MarkedResult) else 0
        writers = [each for each in self._writers[path] if _mark_of(each) == mark] or [*self._writers[path]]
        conversions = {writer: compare(writer, reader, path) for writer in writers}
        if any(conversion.is_reordered for conversion in conversions.values()):
            return True
        return bool(why_misread(result.body, [(writer, each.reason) for writer, each in conversions.items()]))

    def _output(self, machine: object, call: bytes, result: Result) -> tuple[str, Part] | None:
        """Return the path of a result or error and its outline in `machine`, or None if no release has changed it."""
        if result.kind not in (Kind.OK, Kind.ERROR) or not isinstance(machine, Machine):
            return None
        if (method := machine.method_in(call)) is None:
            return None
        name = "result" if result.kind is Kind.OK else method_name_in(result.body)
        if (path := f"{method_name_in(call)}/{name}") not in self._writers:
            return None
        # Replicas may know different subclasses of the declared errors, so the log gives the outline of a subclass.
        is_declared = name in ("result", *(error.__name__ for error in method.errors))
        own = (part for part in method.call.outputs if is_declared and part.name == name)
        return path, next(own, self._eras[path][-1].outlines[0])


def _mark_of(outline: Part) -> int:
    return zlib.crc32(msgspec.msgpack.encode(outline)) or 1
