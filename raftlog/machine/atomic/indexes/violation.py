"""`UniqueViolation`. Clients import this module without the rest of the package."""

from raftlog.machine.errors import MachineError


class UniqueViolation(MachineError):
    """A command has left two rows with the same value in a unique `Index`, so the command has changed nothing.

    `index` is the attribute's name, such as "by_email", and `value` is the `repr` of the duplicate, cut to 200
    characters. The error does not reveal which row has the value. Over HTTP, the status is 409.

    The commands of a class with a unique index need not declare this error. It is raised after the method has
    returned, so the method cannot catch it. To handle a duplicate there, first ask `email in self.by_email`.
    """

    index: str
    value: str

    def __str__(self) -> str:
        return f"the unique index {self.index} already has a row with {self.value}"
