"""The entry point of the Django backend, which is Django's SQLite backend on top of `statemachines.sql.dbapi`.

If the cluster has several databases, select one with `"OPTIONS": {"machine": "archive"}`.

Example:
    DATABASES = {"default": {"ENGINE": "statemachines.sql.django", "HOST": "10.0.0.1:7001,10.0.0.2:7001"}}
"""

import os
from collections.abc import Hashable, Iterable, Mapping
from itertools import chain
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.sqlite3 import base, features
from django.db.backends.sqlite3.client import DatabaseClient

from statemachines.sql import dbapi
from statemachines.sql.django.creation import RaftlogCreation
from statemachines.sql.django.operations import RaftlogOperations

_IDLE_CONNECTIONS: dict[Hashable, dbapi.Connection] = {}
"""One idle connection per process and database, which keeps the shared client open.

Django closes its connection after each request. Closing the last connection would close the client, which is slow
to reconnect.
"""


class Cursor(dbapi.Cursor):
    """A cursor that accepts Django's placeholders, `%s` and `%(name)s`."""

    def execute(self, sql: str, parameters: Any = None, /) -> Cursor:
        if parameters is None:
            return super().execute(sql)
        return super().execute(self._convert(sql, parameters), parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:
        rows = iter(parameters)
        first = next(rows, None)
        if first is None:
            return super().executemany(self._convert(sql, ()), ())
        return super().executemany(self._convert(sql, first), chain([first], rows))

    def _convert(self, sql: str, parameters: Any) -> str:
        names = list(parameters) if isinstance(parameters, Mapping) else None
        converted: str = base.SQLiteCursorWrapper.convert_query(self, sql, param_names=names)
        return converted


class RaftlogFeatures(features.DatabaseFeatures):
    """The features in which a cluster differs from a local SQLite database."""

    test_db_allows_multiple_connections = True
    can_clone_databases = False
    supports_regex_backreferencing = False
    supports_uuid7_function = True
    # Django sizes the batches of `bulk_create` by this. With SQLite's real limit they would exceed a statement's 1 MB.
    max_query_params = 999


class RaftlogClient(DatabaseClient):
    """Starts `raftlog sql` for `manage.py dbshell`."""

    executable_name = "raftlog"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        """Return the shell's command line and environment. The token stays off the command line, which is public."""
        host, options = str(settings_dict["HOST"]), settings_dict.get("OPTIONS", {})
        nodes = (
            [f"--node={address.strip()}" for address in host.split(",")] if ":" in host else [f"--dir={host}"]
        )
        values = {"machine": options.get("machine"), "timeout": options.get("timeout")}
        if tls := options.get("tls"):
            values |= {
                "tls-ca": tls.ca,
                "tls-cert": tls.cert,
                "tls-key": tls.key,
                "tls-name": tls.name_override,
            }
        flags = [f"--{name}={value}" for name, value in values.items() if value]
        environment = {"RAFTLOG_TOKEN": tls.token} if tls and tls.token else None
        return [cls.executable_name, "sql", *nodes, *flags, *parameters], environment


class DatabaseWrapper(base.DatabaseWrapper):
    """One thread's Django connection to a cluster. SQL, types and schema changes work as in SQLite."""

    settings_dict: dict[str, Any]
    Database = dbapi
    client_class = RaftlogClient
    creation_class = RaftlogCreation
    features_class = RaftlogFeatures
    ops_class = RaftlogOperations

    def get_connection_params(self) -> dict[str, Any]:
        """Convert Django's settings to the arguments of `dbapi.connect`."""
        host = self.settings_dict["HOST"]
        if not host:
            raise ImproperlyConfigured(
                f"DATABASES[{self.alias!r}] needs a HOST: the addresses of nodes, as in '10.0.0.1:7001,10.0.0.2:7001', "
                "or the directory of a cluster on this host"
            )
        settings = self.settings_dict
        self.settings_dict = {**settings, "NAME": "-"}  # SQLite's backend asks for the name of a file
        try:
            arguments: dict[str, Any] = super().get_connection_params()
        finally:
            self.settings_dict = settings
        for name in ("uri", "check_same_thread"):
            del arguments[name]
        # Django's own backend turns foreign keys on for each connection.
        return {"foreign_keys": True, **arguments, "database": host}

    def get_new_connection(self, conn_params: dict[str, Any]) -> dbapi.Connection:
        """Open a connection. Django's SQL functions are not registered, because the nodes provide them."""
        tls, machine = conn_params.get("tls"), conn_params.get("machine", "")
        key = os.getpid(), conn_params["database"], tls, machine
        if key not in _IDLE_CONNECTIONS:
            _IDLE_CONNECTIONS[key] = dbapi.connect(conn_params["database"], tls=tls, machine=machine)
        connection = dbapi.connect(**conn_params)
        for command in filter(None, map(str.strip, self.init_commands)):
            connection.execute(command)
        return connection

    def create_cursor(self, name: str | None = None) -> Cursor:
        return Cursor(self.connection)

    def is_usable(self) -> bool:
        """Return whether the connection is open. An open connection fails over to another node by itself."""
        try:
            self.connection.check()
        except dbapi.ProgrammingError:
            return False
        return True

    def is_in_memory_db(self) -> bool:
        """Return False, because closing a connection loses no data."""
        return False
