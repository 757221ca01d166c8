"""The Raft algorithm as a pure function of its inputs: no I/O, clock, threads, await or logging.

**The contract.** A driver passes messages, proposals, reads, completed writes and the time to `Raft` (`raft.py`).
Its other demands, such as holding the log during a deployment, are one more input (`constraints.py`).
It then performs the resulting `Ready` (`ready.py`): messages to send, entries to write, entries to apply, reads to
answer.

**Roles** (`roles/`). Every node starts as a follower. A follower that hears from no leader for an election timeout
asks for pre-votes (pre-candidate), then increments the term and asks for votes (candidate). A voter grants one vote
per term, only to a log at least as up to date as its own, and none while its promise to a leader lasts
(`roles/voting.py`). A candidate with a majority of votes becomes the only leader of its term.

**Log** (`state/log.py`, `leadership/replication.py`, `leadership/progress.py`). Only the leader creates entries. It
sends them with the id of the preceding entry. A follower that lacks that entry rejects them, and the leader backs
up until both logs match. If the entries that a follower needs are compacted, the leader offers a snapshot
(`state/snapshot_install.py`).

**Commit rule** (`quorum.py`, `Leader._advance_commit`). An entry is committed once it is durable on a majority, and
a committed entry is never replaced. The leader counts replicas only for entries of its own term; earlier entries
commit with those (figure 8 of the paper). That is why each leader begins with a no-op.

**Membership** (`membership.py`, `membership_change.py`, `leadership/reconfiguration.py`). The newest membership
entry in a log is in force, committed or not. Every change of voters uses joint consensus: majorities of both the
old and the new voters must agree.

**Read index** (`leadership/read_index.py`). A read needs no entry. The leader records its commit index and confirms
its leadership by a heartbeat round or by its lease. The reader then waits until it has applied that index.

**Transfer** (`leadership/transfer.py`). To hand over, a leader stops accepting proposals, lets the best voter catch
up, and tells that voter to campaign at once.

**Beyond Raft.** These terms appear throughout the package.

- Replicas compare digests of their states, and a node whose state differs from a quorum's is *fenced*: hidden from
  clients until its state is replaced (`digests.py`, `leadership/*_comparison.py`, `state/fence.py`).
- A node that has lost acknowledged entries is *impaired*, and does not vote until it has them again
  (`roles/follower.py`).
- A state's *origin* is the history of the code that produced it. Only states of equal origin are compared.
- Under load, followers outside the fastest quorum are *spared*: they get entries in batches
  (`leadership/replication.py`).
- The log's *base* is the last compacted entry, after which the retained log begins.
- A leader with a full or slow disk steps down (`state/disk_health.py`).
- Entries carry a *log time* that follows the wall clocks of a quorum (`leadership/log_clock.py`).

The other modules hold plain values: `ids`, `entry`, `message`, `persistent_state`, `settings`, `status`, `versions`,
`group_list`, and that list's records `placement` and `split`. `topology` derives each group's role from the list.

The values are msgspec Structs, because frozen dataclasses take several times as long to construct.
"""
