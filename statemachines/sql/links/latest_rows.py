"""`LatestRows`: lets a trigger find the row as it was last recorded, where SQLite's `old` can be stale.

SQLite reads `old` before it runs a row's `before` triggers. If those change the row, the `after` triggers still get
the earlier values, and perhaps a key that the row no longer has. The change in between is recorded, so the table
`raftlog_changes_latest` maps each changed row to the position of its latest record, until that record is deleted.
"""

from raftlog import Database
from statemachines.sql.links.columns import TableColumns, storage_key
from statemachines.sql.subscribers import LATEST_TABLE, retained_range
from statemachines.sql.values import quoted

LATEST_INDEX = f"{LATEST_TABLE}_key"
_CREATE = (
    f"create table if not exists {LATEST_TABLE} (position integer primary key, layout integer, key)",
    f"create index if not exists {LATEST_INDEX} on {LATEST_TABLE} (layout, key)",
)
_FOLDED = {"nocase": "lower({})", "rtrim": "rtrim({})"}
"""For each collation, SQL that maps equal texts to identical texts."""


def version_column(name: str) -> str:
    """Return what `LatestRows.versions` calls a column. SQLite renames a subquery's column such as "true"."""
    return f'"old_{name[1:]}' if name.startswith('"') else f"old_{name}"


class LatestRows:
    """Builds the SQL with which the triggers of one layout read and maintain `raftlog_changes_latest`."""

    def __init__(self, db: Database, table: str, layout: int, columns: list[str]) -> None:
        """Prepare new triggers, and create the internal table if it is missing. `columns` are quoted."""
        for statement in _CREATE:
            db.execute(statement)
        described = TableColumns.of(db, table)
        assert described is not None, "only ordinary tables have triggers"
        self._layout, self._columns = layout, columns
        self._storage_key = storage_key(db, table)
        self._row_id = None if self._storage_key else described.row_id
        if not (self._storage_key or self._row_id):  # columns hide the rowid
            names = described.keys or [column.name for column in described.columns]
            self._storage_key = [(name, "binary") for name in names]
        # Rows can change without a record while no triggers exist, so earlier records prove nothing.
        self._since = retained_range(db)[1]

    def versions(self) -> str:
        """Return a query for `old` and the records of its row, with the newest first.

        A row has several records only if a foreign key action has reused its rowid.
        """
        count = len(self._columns)
        recorded = [
            f"change.c{count + at} as {version_column(name)}" for at, name in enumerate(self._columns)
        ]
        old = [f"old.{name}" for name in self._columns]
        if self._row_id and quoted(self._row_id) not in self._columns:
            recorded.append(f"latest.key as {version_column(self._row_id)}")
            old.append(f"old.{self._row_id}")
        return (
            f"select latest.position, {', '.join(recorded)} "
            f"from {LATEST_TABLE} latest cross join raftlog_changes change on change.position = latest.position "
            f"where latest.layout = {self._layout} and latest.key = {self._key('old')} "
            f"and latest.position > {self._since} union all select 0, {', '.join(old)} order by 1 desc"
        )

    def forget_old(self) -> str:
        """Return the statement that forgets the records of the row `old`."""
        return f"delete from {LATEST_TABLE} where layout = {self._layout} and key = {self._key('old')}"

    def remember(self, kind: int, row: str, clauses: str = "") -> str:
        """Return the statement that makes the last record of a kind the latest record of `row`."""
        position = (
            f"(select position from raftlog_changes where kind = {kind} order by position desc limit 1)"
        )
        return f"insert into {LATEST_TABLE} select {position}, {self._layout}, {self._key(row)} {clauses}"

    def _key(self, row: str) -> str:
        """Return SQL for a value that is equal for two rows exactly if SQLite stores them in the same place."""
        if self._row_id:
            return f"+{row}.{self._row_id}"  # an affinity would prevent the use of the index
        parts = []
        for name, collation in self._storage_key:
            value = f"{row}.{quoted(name)}"
            folded, integer = _FOLDED.get(collation.lower(), "{}").format(value), f"cast({value} as integer)"
            # `quote` would cut a text at its first NUL, and distinguish 1 from 1.0.
            parts.append(
                f"iif(typeof({value}) = 'text', 'T' || hex({folded}), "
                f"quote(iif({value} = {integer}, {integer}, {value})))"
            )
        return " || ',' || ".join(parts)
