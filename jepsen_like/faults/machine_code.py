"""Faults of a state machine's own code."""

from typing import Literal, TypeAlias

from jepsen_like.faults.base import Fault, Span

SwitchStep: TypeAlias = Literal["marked", "crossed", "switched"]


class ChangeClass(Fault, frozen=True, kw_only=True):
    """A node is killed, and restarts after `down` with another version of the state machine class.

    `to` is the number of the version in `jepsen_like.sim.machines`, counted from 0. Users upgrade and roll back a
    state machine node by node in this way.
    """

    node: str
    down: Span
    to: int

    text = "{node} runs class {to} of the machine"


class Deploy(Fault, frozen=True, kw_only=True):
    """An operator restarts the nodes with a new release, `gap` apart, until that release is in force."""

    gap: Span
    down: Span
    edits: bool = True
    """Whether the release has an edit of the classes."""
    library: str = ""
    """The release's version of `jepsen_like.sim.machines.library`, if that changes."""
    stops_cleanly: bool = False
    """Whether the nodes are stopped gracefully instead of being killed."""
    goes_back: bool = False
    """Whether the operator then deploys the previous release."""
    helper_latency: Span = 0
    """The time that a helper takes to start, and for each batch of entries."""
    nodes: tuple[str, ...] = ()
    """The nodes that cannot run the old code in a helper."""
    accepts: bool = False
    """Whether the next version comes first, which changes no result. Nodes that ask then get `raftlog accept`."""
    power_fails: SwitchStep | None = None
    victims: Literal["node", "others", "all"] = "all"
    """The hosts that lose power, relative to the first node that reaches the step `power_fails`."""

    @property
    def text(self) -> str:
        lacking = ", and no old code on {nodes}" if self.nodes else ""
        changes = ["an edit"] * self.edits + ["library {library}"] * bool(self.library)
        restarts = "clean restarts" if self.stops_cleanly else "restarts"
        return f"{' with '.join(changes)} is deployed, with {restarts} of {{down:span}}{lacking}"


class FailAlone(Fault, frozen=True, kw_only=True):
    """A failure on a single node of the next command that uses local resources.

    With `file`, a file error makes the command's result differ from that of other nodes. With `memory`, the node
    runs out of memory and stops applying.
    """

    node: str
    how: Literal["file", "memory"]

    text = "a command fails on {node} alone: {how}"


class DamageTables(Fault, frozen=True, kw_only=True):
    """Records in the scratch files of a running node's tables get a flipped bit, or are lost.

    A node that has not met the damage after `span` is restarted, which gives it new files.
    """

    node: str
    how: Literal["flip", "lose"]
    span: Span

    text = "the tables of {node} are damaged: {how}"


class SlowCommands(Fault, frozen=True, kw_only=True):
    """A period in which each batch of commands takes `latency` to apply on one node."""

    node: str
    latency: Span
    span: Span

    text = "commands of {node} take {latency:span}"


class Poison(Fault, frozen=True, kw_only=True):
    """A client sends a command that no node can apply. An operator then skips it (`raftlog skip`)."""

    text = "a command that no node can apply"
