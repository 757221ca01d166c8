"""The port where clients speak the protocol of another system, such as Kafka, that a machine stands in for."""

from raftlog.server.front_end.own_node import OwnNode
from raftlog.server.front_end.port import FrontEndPort
from raftlog.server.front_end.served import FrontEnd

__all__ = ["FrontEnd", "FrontEndPort", "OwnNode"]
