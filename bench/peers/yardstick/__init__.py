"""The yardstick: a minimal pipeline that replicates and syncs as raftlog does, but without Raft.

    client --1--> primary --2--> replica, replica
                  write + fdatasync    write + fdatasync
    client <--4-- primary <--3-- durable

1. Calls made at the same time travel in one frame. 2. What arrived while the last write was in flight is one batch: one
write and one fdatasync in a worker thread, while the same bytes travel to two replicas. 3. A replica syncs the batches
and acknowledges. 4. When the primary and one replica have a command durable, it is decoded by its type, run on a dict
and its answer is encoded; the replicas do the same when they hear of the commit.

The yardstick omits terms, elections, sessions, the log's index and recovery, segment rotation, reads and
all integrity checks. The difference between raftlog and the yardstick is the cost of those features.
"""
