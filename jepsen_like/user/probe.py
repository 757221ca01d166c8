"""A no-op command and query, which `simulate` sends after the faults to check that each node serves requests."""

from raftlog.machine.calls import encode_call
from raftlog.machine.method import command, declaration_of, query
from raftlog.machine.typed_machine import Machine


class Probe(Machine):
    """No-op calls that pass through the log and the sessions, but never reach the user's state machine.

    `MonitoredMachine`, the wrapper of the user's state machine, answers these calls itself.
    """

    @command
    def jepsen_like_write(self) -> None:
        """Commit a command that has no effect."""

    @query
    def jepsen_like_read(self) -> None:
        """Perform a linearizable read that returns nothing."""


# A node rejects a declared call that the user's class lacks, so the probes declare a name that no call has.
for _call in (Probe.jepsen_like_write.call, Probe.jepsen_like_read.call):
    _call.declaration = declaration_of("jepsen_like_unchecked", _call.signature_hash)
    _call.classes = set()  # the wrapper of every state machine serves the probes, whatever its class

PROBE_BODIES = (encode_call(Probe.jepsen_like_write), encode_call(Probe.jepsen_like_read))
"""The encoded probe calls, by which wrappers tell probes from the user's calls."""
