"""The exceptions of reading and writing archives."""

from raftlog.storage.errors import DataDamaged


class ArchiveError(Exception):
    """The base class of all errors of archives. The message says what failed and what to do."""


class StoreFailed(ArchiveError):
    """The disk or the object store rejected an operation, or did not respond."""


class ArchiveDamaged(ArchiveError, DataDamaged):
    """A file of the archive is corrupt or missing. The message names the file."""


class FileMissing(ArchiveDamaged):
    """A file of the archive does not exist. An archiver may just have merged it into a larger file."""


class NotArchived(ArchiveError):
    """The archive does not have the requested moment or state machine. The message says what is available."""


class ReplayFailed(ArchiveError):
    """The state machine's class cannot be loaded, or its results differ from the cluster's."""
