"""Keeps a stored class loadable if one of its bases has a name that a ready-made base took in release 0.3 to 0.5.

Up to 0.6.0 the other base kept such a name, whatever the order of the bases, and logs depend on that. No node serves a
new class with such a collision (`raftlog.machine.guards.reserved_names`), so the list of names is closed.
"""

from typing import Final

from raftlog.machine.method import Method

_YIELDING: Final = {
    "statemachines.kv": """
        changes_since delete_prefix diff_key diff_keys erase_history get_as_of get_entry get_many grant_lease
        increment keep_history key_history kv_expire_lease kv_reclaim kv_trim_history lease_info list_as_of
        list_keys lower_default_quota put_many renew_lease revoke_lease roll_back_key roll_back_keys
        roll_back_page set_store_quota store_usage store_version txn
    """,
    "statemachines.sql.link_commands": """
        sink_lost_rows source_activity
    """,
    "statemachines.sql.machine": """
        acquire_write_lock admit run_step
    """,
    "statemachines.topics.machine": """
        add_written_partitions announce_leader awaited_by_offsets awaited_instructions begin_checkpoint
        cleanup_failure confirm_instructions end_joining has_restoring_offsets link_inputs may_delete_records
        needs_stamp next_instructions phase record_groups reset_offsets stamp_log unconfirmed_markers
    """,
}


def resolve_contested_names(cls: type) -> dict[str, tuple[type, type]]:
    """Give each contested name to the other base. Return both bases for each name that `cls` does not override."""
    contested: dict[str, tuple[type, type]] = {}
    for ready_made in cls.__mro__[1:]:
        others = [base for base in cls.__mro__ if base not in ready_made.__mro__]
        for name in _YIELDING.get(ready_made.__module__, "").split():
            if not isinstance(vars(ready_made).get(name), Method):
                continue
            owners = [base for base in others if name in vars(base)]
            members = (member for base in others for member in vars(base).values())
            if any(ready_made not in owner.__mro__ for owner in owners):
                if ready_made not in owners[0].__mro__:
                    contested[name] = ready_made, owners[0]
                setattr(cls, name, vars(owners[0])[name])
            elif not owners and any(isinstance(each, Method) and name in each.aliases for each in members):
                setattr(cls, name, None)
    return contested
