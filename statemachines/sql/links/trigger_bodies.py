"""The statements with which triggers record a table's changes, for subscribers and for links alike."""

from raftlog import Database
from statemachines.sql.links.columns import TableColumns
from statemachines.sql.subscribers import DELETE, INSERT, UPDATE, old_and_new_columns
from statemachines.sql.values import quoted

STORED_ROW = "raftlog_row"
"""The alias under which a trigger reads its own table."""
_PRIMARY_KEY = """
    select part.name, part.coll, part.key, part.cid from pragma_index_list(?) list, pragma_index_xinfo(list.name) part
    where list.origin = 'pk' order by part.seqno
"""


def trigger_bodies(
    db: Database, table: str, layout: int, columns: list[str], *, is_reentrant: bool
) -> dict[str, str]:
    """Return the body of the `after` trigger for `insert`, `update` and `delete`. `columns` are quoted.

    SQLite runs a row's foreign key actions before its triggers. In a reentrant table, those actions may have changed
    the row again or reused its old key, and that is already recorded. So the triggers record what the table now holds
    under both keys, and the last record of every key is right in whichever order the triggers run.
    """
    old_columns, new_columns = old_and_new_columns(columns)
    names = {INSERT: new_columns, UPDATE: f"{old_columns}, {new_columns}", DELETE: old_columns}

    def record(kind: int, *rows: str, clauses: str = "") -> str:
        values = ", ".join([str(layout), str(kind), *(f"{row}.{name}" for row in rows for name in columns)])
        source = f"select {values} {clauses}" if clauses else f"values ({values})"
        return f"insert into raftlog_changes (layout, kind, {names[kind]}) {source}"

    insert, update, delete = record(INSERT, "new"), record(UPDATE, "old", "new"), record(DELETE, "old")
    if is_reentrant:
        stored = f"from {quoted(table)} {STORED_ROW} where"
        has_old_key, has_new_key = _has_key_of(db, table, "old"), _has_key_of(db, table, "new")
        update = "; ".join(
            [
                record(UPDATE, "old", STORED_ROW, clauses=f"{stored} {has_new_key}"),
                record(DELETE, "old", clauses=f"where not exists (select 1 {stored} {has_new_key})"),
                record(INSERT, STORED_ROW, clauses=f"{stored} {has_old_key} and not ({has_new_key})"),
            ]
        )
        delete += "; " + record(INSERT, STORED_ROW, clauses=f"{stored} {has_old_key}")
    return {"insert": insert, "update": update, "delete": delete}


def _has_key_of(db: Database, table: str, row: str) -> str:
    """Return the SQL condition that the stored row has the primary key, or else the rowid, of `old` or `new`."""
    described = TableColumns.of(db, table)
    assert described is not None, "only ordinary tables have foreign key actions"
    parts = db.execute(_PRIMARY_KEY, (table,)).fetchall()
    key = [(quoted(name), quoted(collation)) for name, collation, is_key, _ in parts if is_key]
    if not key:
        names = described.keys or ([described.row_id] if described.row_id else [])
        names = names or [column.name for column in described.columns]
        return " and ".join(f"{STORED_ROW}.{name} is {row}.{name}" for name in map(quoted, names))
    conditions = [f"{STORED_ROW}.{name} is {row}.{name} collate {collation}" for name, collation in key]
    if (row_id := described.row_id) and any(column == -1 for *_, column in parts):
        # In a table with rowids, several rows can share a key that has a null.
        has_no_null = " and ".join(f"{row}.{name} is not null" for name, _ in key)
        conditions.append(f"({has_no_null} or {STORED_ROW}.{row_id} = {row}.{row_id})")
    return " and ".join(conditions)
