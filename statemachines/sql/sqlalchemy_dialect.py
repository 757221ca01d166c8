"""The SQLAlchemy dialect `raftlog://`, which is the SQLite dialect on top of `statemachines.sql.dbapi`.

SQLAlchemy finds the dialect through an entry point. Every transaction is serializable, including its reads. With
`transactions=sqlite3` in the URL, a transaction begins at its first write instead, as with Python's `sqlite3`.

Example:
    create_engine("raftlog://10.0.0.1:7001")
    create_engine("raftlog:///?host=10.0.0.1:7001&host=10.0.0.2:7001&host=10.0.0.3:7001")
    create_engine("raftlog:///demo")  # the directory of a cluster on this host
    create_engine("raftlog://10.0.0.1:7001?machine=archive")  # one of several databases
"""

from collections.abc import Callable
from importlib import import_module
from types import ModuleType
from typing import Any, ClassVar, cast
from weakref import WeakKeyDictionary

from sqlalchemy import URL, exc, pool, util
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.engine.interfaces import ConnectArgsType, DBAPIConnection, IsolationLevel

from raftlog import TlsFiles, parse_duration
from statemachines.sql import dbapi
from statemachines.sql.dbapi import Connection
from statemachines.sql.subscribers import INTERNAL_TABLES

_TLS = ("ca", "cert", "key", "token")
_BEGIN_MODES = WeakKeyDictionary[Connection, str]()
"""The `isolation_level` of each connection before `AUTOCOMMIT`, such as `immediate`."""


class RaftlogDialect(SQLiteDialect_pysqlite):
    """A dialect with SQLite's SQL, types and reflection, and with raftlog's connections and transactions."""

    driver = "raftlog"
    supports_statement_cache = True
    is_async: ClassVar[bool] = False  # type: ignore[misc]
    _begins_at_first_write = False

    @classmethod
    def import_dbapi(cls) -> ModuleType:
        return dbapi

    @classmethod
    def get_pool_class(cls, url: URL) -> type[pool.Pool]:
        return pool.QueuePool

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> type[RaftlogDialect]:
        """Return the dialect for `create_async_engine`."""
        return import_module("statemachines.sql.sqlalchemy_async").AsyncRaftlogDialect  # type: ignore[no-any-return]

    def create_connect_args(self, url: URL) -> ConnectArgsType:
        """Convert a URL to the arguments of `dbapi.connect`."""
        options = dict(url.query)
        hosts = [f"{url.host}:{url.port}" if url.port else url.host] if url.host else []
        hosts += util.to_list(options.pop("host", ())) or []
        if bool(hosts) == bool(url.database):
            raise exc.ArgumentError(
                "write the address of a node, as in raftlog://10.0.0.1:7001, of several, as in "
                "raftlog:///?host=10.0.0.1:7001&host=10.0.0.2:7001, or the directory of a cluster on this host, as "
                "in raftlog:///demo"
            )
        arguments: dict[str, Any] = {}
        for name in (
            "timeout",
            "isolation_level",
            "machine",
            "reads",
            "limit_factor",
            "foreign_keys",
            "transactions",
        ):
            if name in options:
                if not isinstance(value := options.pop(name), str):
                    raise exc.ArgumentError(f"the URL has {name} more than once: give one")
                arguments[name] = parse_duration(value) if name == "timeout" else value
        if (mode := arguments.pop("transactions", "serializable").lower()) not in ("serializable", "sqlite3"):
            raise exc.ArgumentError(f"transactions must be 'serializable' or 'sqlite3', not {mode!r}")
        self._begins_at_first_write = mode == "sqlite3"  # each engine has its own dialect object
        if files := {name: options.pop(name) for name in _TLS if name in options}:
            if "ca" not in files:
                raise exc.ArgumentError(
                    f"the URL has {min(files)}, but TLS needs the authority to trust: add ca"
                )
            arguments["tls"] = TlsFiles(**files)  # type: ignore[arg-type]
        if options:
            raise exc.ArgumentError(f"the URL has the unknown option {min(options)!r}")
        return [",".join(str(host) for host in hosts) or str(url.database)], arguments

    def on_connect(self) -> Callable[[DBAPIConnection], None]:
        """Skip the SQLite dialect's registration of SQL functions, because the nodes provide them."""
        return lambda connection: None

    def do_begin(self, dbapi_connection: Any) -> None:
        """Begin a transaction that includes reads, unless the URL has `transactions=sqlite3`."""
        if dbapi_connection.isolation_level is not None and not self._begins_at_first_write:
            dbapi_connection.begin()

    def set_isolation_level(self, dbapi_connection: DBAPIConnection, level: IsolationLevel) -> None:
        """Set `SERIALIZABLE` or `AUTOCOMMIT`. `READ UNCOMMITTED` is accepted, and behaves like `SERIALIZABLE`."""
        connection = cast(Connection, dbapi_connection)
        if connection.in_transaction:
            connection.commit()
        if connection.isolation_level is not None:
            _BEGIN_MODES[connection] = connection.isolation_level
        connection.isolation_level = None if level == "AUTOCOMMIT" else _BEGIN_MODES.get(connection, "")
        connection.level = level

    def get_isolation_level(self, dbapi_connection: DBAPIConnection) -> IsolationLevel:
        return cast(IsolationLevel, cast(Connection, dbapi_connection).level)

    def get_table_names(self, connection: Any, *arguments: Any, **options: Any) -> list[str]:
        """Return the user's tables without raftlog's internal tables, which Alembic would offer to drop."""
        names = super().get_table_names(connection, *arguments, **options)  # type: ignore[no-untyped-call]
        return [name for name in names if name not in INTERNAL_TABLES]

    def is_disconnect(self, e: Exception, connection: Any, cursor: Any) -> bool:
        """Return False, because a connection fails over to another node by itself."""
        return False
