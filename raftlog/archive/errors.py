"""What can go wrong with an archive."""


class ArchiveError(Exception):
    """The archive cannot be used as asked; the sentence says why, and what to do."""


class StoreFailed(ArchiveError):
    """The disk or the object store refused, or did not answer."""


class ArchiveDamaged(ArchiveError):
    """A file of the archive is not what was written, or is missing; the sentence names it."""


class FileMissing(ArchiveDamaged):
    """There is no such file. An archiver may just have merged it into a larger one."""


class NotArchived(ArchiveError):
    """The archive does not have that moment or machine; the sentence says what it has."""


class ReplayFailed(ArchiveError):
    """The class cannot be had, or does not do what the cluster did."""
