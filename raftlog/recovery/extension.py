"""`Recovery`: the hooks through which backups and archives take part in a node."""

from collections.abc import Mapping
from typing import Any

from raftlog.core.ids import GroupId, Index
from raftlog.node import Node
from raftlog.recovery.admin_methods import RecoveryMethods
from raftlog.recovery.archive_registry import FILE, REGISTRY_CHECK, ArchiveRegistry
from raftlog.server.context import ServerContext
from raftlog.server.extension import AdminMethods, ServerExtension


class Recovery(ServerExtension):
    """Owns the node's record of the cluster's archives, and keeps the entries that those still need."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self.archives = ArchiveRegistry(context.directory.disk, context.clock)

    async def on_directory_opened(self) -> None:
        if FILE in self._context.directory.first_names:
            await self.archives.load()
        self._context.skipped_checks.update(REGISTRY_CHECK, self.archives.load_failure)

    def log_needed_after(self, group: GroupId) -> Index | None:
        return self.archives.needed_after(group)

    def admin_methods(self, service: AdminMethods) -> RecoveryMethods:
        return RecoveryMethods(service, self.archives, self._context.directory.folder)

    def status_fields(self, node: Node | None) -> Mapping[str, Any]:
        return {"archives": tuple(self.archives.statuses())}
