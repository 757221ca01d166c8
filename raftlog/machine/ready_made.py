"""The release in which each method, event type and route of a ready-made state machine appeared.

A request that names no state machine goes to those that have had its method, event type or route for the longest.
Users' classes count as having always had theirs. So nothing that a release adds takes a request away from a user's
class or from another ready-made state machine, or makes a request ambiguous.
"""

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

Release: TypeAlias = tuple[int, ...]

ORIGINAL: Final[Release] = (0, 2)
"""The first release with several state machines. It also stands for whatever a newer class had from its start."""
UNLISTED: Final[Release] = (1 << 32,)
"""Later than every release: for a member that is missing from `MEMBERS`, such as an event type of a newer node."""

MEMBERS: Final[dict[str, dict[Release, str]]] = {
    "statemachines.bank": {ORIGINAL: "balance open read transfer"},
    "statemachines.counter": {ORIGINAL: "add read"},
    "statemachines.kv": {
        ORIGINAL: """
            Changed compare_and_set count delete expires_at get put put_with_ttl remove_expired_key scan
            set_if_version set_ttl
        """,
        (0, 3): """
            BulkDeleted delete_prefix get_entry get_many grant_lease increment kv_expire_lease kv_reclaim
            lease_info list_keys put_many renew_lease revoke_lease store_version txn
        """,
        (0, 4): """
            changes_since diff_keys erase_history get_as_of keep_history key_history kv_trim_history list_as_of
            lower_default_quota roll_back_keys roll_back_page set_store_quota store_usage
        """,
        (0, 5): "diff_key roll_back_key",
    },
    "statemachines.kv.http": {
        (0, 3): "DELETE:/kv DELETE:/kv/{key} GET:/kv GET:/kv-watch GET:/kv/{key} PUT:/kv/{key}",
        (0, 4): """
            DELETE:/kv-history/{key} GET:/kv-changes GET:/kv-diff GET:/kv-history/{key} POST:/kv-rollback
        """,
    },
    "statemachines.lists": {ORIGINAL: "length read txn"},
    "statemachines.lock": {
        ORIGINAL: """
            HolderChanged Offered acquire end_expired_lease held_locks holding leave look release
            release_ended_locks renew resource use
        """
    },
    "statemachines.queue": {
        ORIGINAL: """
            claim claimed delayed dequeue done enqueue enqueue_later extend first_items oldest_claims put_back
            put_back_later return_due_items size
        """
    },
    "statemachines.register": {ORIGINAL: "cas get put"},
    "statemachines.sets": {ORIGINAL: "add contains count read since"},
    "statemachines.sql.cdc": {ORIGINAL: "changes confirm follow unfollow"},
    "statemachines.sql.link_commands": {
        ORIGINAL: """
            close_link_end confirm_source copy_source fill_sink link_ends open_sink open_source restart_source
            sink_columns sink_refusals source_commit source_page
        """,
        (0, 3): "source_activity",
        (0, 5): "sink_lost_rows",
    },
    "statemachines.sql.machine": {
        ORIGINAL: """
            ask execute execute_each execute_many file leave load select select_each send step transact
        """,
        (0, 3): "admit run_step",
        (0, 4): "acquire_write_lock",
    },
    "statemachines.sql.rqlite": {
        ORIGINAL: """
            GET:/db/backup GET:/db/query GET:/nodes POST:/db/execute POST:/db/load POST:/db/query
            POST:/db/request
        """
    },
    "statemachines.topics.machine": {
        ORIGINAL: """
            abort_transaction add_link add_to_transaction advance_link announce append brokers check_member
            check_producer commit commit_in_transaction committed compact configure create delete delete_born
            delete_group delete_offsets delete_records end_transaction expire extend go_on groups has_expired
            init_transactions join latest leave links may_configure may_create may_extend new_producer
            note_link offset_since open_before overdue producers read read_committed remove_link sizes
            standing surplus sync topics transactions unstable waits withdraw
        """,
        (0, 3): "end_joining link_inputs phase",
        (0, 4): """
            add_written_partitions announce_leader awaited_instructions begin_checkpoint confirm_instructions
            has_restoring_offsets next_instructions record_groups reset_offsets
        """,
        (0, 5): """
            awaited_by_offsets cleanup_failure may_delete_records needs_stamp stamp_log unconfirmed_markers
        """,
    },
    "statemachines.topics.record_group": {
        (0, 4): """
            append compact delete_records ends expire follow has_expired is_admitted is_compacting latest
            marked_since offset_since partition_sizes partition_views producers read read_committed receipt
            surplus
        """,
        (0, 5): "cleanup_failure may_delete_records needs_stamp stamp_log",
    },
}
"""By defining module and release: names and aliases of methods, event types, and routes as `METHOD:PATH`."""

_RELEASES: Final = {
    (module, name): release
    for module, releases in MEMBERS.items()
    for release, names in releases.items()
    for name in names.split()
}


def added_in(module: str, name: str) -> Release:
    """Return the release that added a method, event type or route of a module; `ORIGINAL` for a user's module."""
    return _RELEASES.get((module, name), UNLISTED if module in MEMBERS else ORIGINAL)


def oldest[T](candidates: Sequence[T], release_of: Callable[[T], Release]) -> list[T]:
    """Return the candidates that have the earliest release, in their order."""
    earliest = min(map(release_of, candidates), default=ORIGINAL)
    return [candidate for candidate in candidates if release_of(candidate) == earliest]
