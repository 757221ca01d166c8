"""Databases for `manage.py test`: clusters of one node in temporary directories, so that no test meets the real one."""

import asyncio
import atexit
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from django.db.backends.base.creation import BaseDatabaseCreation

import raftlog

_MACHINE = "statemachines.sql:Sql"


class RaftlogCreation(BaseDatabaseCreation):
    """Makes and removes the database of the tests."""

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._started = ExitStack()

    def set_as_test_mirror(self, primary_settings_dict: dict[str, Any]) -> None:
        """Use the test database of another alias."""
        super().set_as_test_mirror(primary_settings_dict)
        settings, machine = self.connection.settings_dict, _machine_name(primary_settings_dict)
        settings["HOST"] = primary_settings_dict["HOST"]
        settings["OPTIONS"] = {**settings["OPTIONS"], "machine": machine}

    def test_db_signature(self) -> tuple[object, ...]:
        """Equal for aliases of one database: two machines of a cluster are two."""
        return (*super().test_db_signature(), _machine_name(self.connection.settings_dict))

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:
        """Start a cluster, which is new in any case, and have all connections go there."""
        self.connection.close()
        atexit.register(self._started.close)  # Django leaves it with --keepdb, or if it cannot go on
        settings = self.connection.settings_dict
        self._started.callback(settings.update, HOST=settings["HOST"])
        settings["HOST"] = ""  # if the start fails, there is no database
        folder = self._started.enter_context(
            TemporaryDirectory(prefix="raftlog-test-", ignore_cleanup_errors=True)
        )
        runner = self._started.enter_context(asyncio.Runner())
        machine = f"{name}={_MACHINE}" if (name := _machine_name(settings)) else _MACHINE
        cluster = raftlog.LocalCluster(Path(folder), nodes=1, machine=machine)
        runner.run(cluster.__aenter__())
        self._started.callback(lambda: runner.run(cluster.__aexit__(None, None, None)))
        runner.run(cluster.until_serving())
        settings["HOST"] = folder
        return self._get_test_db_name()

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        self._started.close()


def _machine_name(settings: dict[str, Any]) -> str:
    return str(settings["OPTIONS"].get("machine", "")).strip().lower()
