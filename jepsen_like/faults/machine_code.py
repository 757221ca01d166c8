"""Faults of a state machine's own code."""

from typing import Literal

from jepsen_like.faults.base import Fault
from raftlog.core.ids import Micros


class ChangeClass(Fault, frozen=True, kw_only=True):
    """A node is killed, and restarts after `down` with another version of the state machine class.

    `to` is the number of the version in `jepsen_like.sim.machines`, counted from 0. Users upgrade and roll back a
    state machine node by node in this way.
    """

    node: str
    down: Micros
    to: int

    text = "{node} runs class {to} of the machine"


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
    span: Micros

    text = "the tables of {node} are damaged: {how}"


class SlowCommands(Fault, frozen=True, kw_only=True):
    """A period in which each batch of commands takes `latency` to apply on one node."""

    node: str
    latency: Micros
    span: Micros

    text = "commands of {node} take {latency:span}"


class Poison(Fault, frozen=True, kw_only=True):
    """A client sends a command that no node can apply. An operator then skips it (`raftlog skip`)."""

    text = "a command that no node can apply"
