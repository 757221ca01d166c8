"""The codes of all invariants, such as I1, each with a one-line statement for reports."""

INVARIANTS = {
    "I1": "at most one leader per term, over the whole run including restarts",
    "I2": "term and vote never go back; the vote of a term never changes, across crash and restart",
    "I3": "the same (index, term) means the same entry and the same prefix",
    "I4": "a new leader holds every entry committed in earlier terms",
    "I5": "no two nodes apply different entries at one index; digests per index are equal",
    "I6": "committed entries never change; the commit index never falls and stays within the log",
    "I7": "committed means durable on a quorum of the membership in force",
    "I8": "base <= snapshot <= applied <= min(committed, durable), durable <= last, committed <= last",
    "I9": "match is at most what the follower has durably; it never falls; next > match",
    "I10": "an entry (index, term) is created once, by the leader of that term",
    "I11": "nothing that promises durability leaves a node before its sync completed",
    "I12": "the membership in force is the newest one in log or snapshot",
    "I13": "a snapshot ends with a committed entry and has the digest and membership of its index",
    "I14": "a linearizable read reflects every write acknowledged before it began",
    "I15": "one (client, sequence) takes effect once",
    "I16": "while a lease is valid by any clock within the drift bound, no other node leads",
    "R1": "a leader commits by counting an entry of its own term only",
    "M1": "a leader changes the membership only after an entry of its own term is committed",
    "M2": "a membership change starts only from a committed membership",
    "M7": "a joint membership is left only once it is committed",
    "M10": "voters change through a joint membership with the voters before",
    "E16": "only voters ask for votes: of the newest membership, or of one since the newest committed",
    "U1": "a group adopts only versions that every member supports",
    "U2": "a group's versions never decrease along its log",
    "E22": "a message carries the term that its sender is in",
    "D8": "log time never falls along a log",
    "W4": "a node that has lost entries gives no vote before it has what was committed before its loss",
}
"""The invariants that reports always list, in order: I1 to I16 for safety, then rules of the algorithm."""

RULES = {
    "C1": "a command that is sent again gets the same answer",
    "C9": "subscribers receive every event once, in the order of the log",
    "D4": "a leader accepts and sends no more than its limits allow",
    "D10": "a node without disk space proposes no commands and hands leadership over; an impaired one gives no vote",
    "D11": "a wiped node, and no other, comes back as a new one",
    "E4": "a node leads only with the votes of a majority in that term",
    "E6": "no vote goes to a log that ends before the voter's",
    "E7": "no vote is refused without a reason",
    "E9": "a node whose pre-vote is refused from a higher term enters that term",
    "E11": "a leader of an earlier term is told the present one",
    "E14": "no campaign without a majority's pre-votes, and none moves a node that has promised not to vote",
    "E19": "a node campaigns again only after its last vote is on disk",
    "E21": "a node that hears the leader of its term follows it",
    "E23": "nodes choose different election timeouts",
    "G1": "all nodes come to the same lists of groups; no id is used twice",
    "G2": "a group that has ended on a node never comes back there",
    "G3": "after the faults each member runs the listed groups, and each group has the members of group 0",
    "G4": "after the faults each group is led by the voter that is preferred for it",
    "G5": "after the faults no file of an ended group or a moved replica is left, and no segment stays for one",
    "G6": "a replica is deleted only after its removal is committed, and every member of a group stores a replica",
    "G7": "a replica that returns to a node is never taken for the replica that the node has deleted",
    "G8": "a move never lowers the number of voters",
    "G9": "a replica moves only for an operator, after the repair delay, or to balance an unpinned group",
    "G10": "a node receives one replica at a time, except for repairs",
    "G11": "no replica moves to a disk without room",
    "G12": "after the faults the placed groups become whole and balanced, and then stay where they are",
    "G13": "each key is stored in the shard that the documented hash selects",
    "G14": "at most one group serves a key, and a command takes effect once across a split",
    "G15": "a split is started or cancelled, never both, and finishes after the faults",
    "G16": "the children of a split begin with equal replicas, and partition their parent's keys",
    "G17": "across a split a timer runs once and never early, and nothing bound to a renewed session ends",
    "G18": "across a split a subscriber gets each event once, in order per key, from any retained position",
    "G19": "a restore from any step of a split has each key in exactly one serving group",
    "K1": "a record group has applied a prefix of its outbox, each instruction once",
    "K2": "a transaction's records and offsets are visible only if it committed, and all are once a response says so",
    "K3": "a record group that has all its instructions has the listed partitions, and only the home's transactions",
    "K4": "no write is acknowledged in a topic whose name was created again before the write began",
    "K5": "the announced term of a record group never decreases, and Metadata names only announced leaders",
    "K6": "a restore tears no transaction, has no offset beyond its partition's end, and its groups agree",
    "K7": "a Kafka client gets a fatal error only if it is fenced or its topic is deleted",
    "K8": "after the faults the outboxes drain, open transactions end, and every partition has a leader",
    "M14": "a change of members ends with the members that were asked for",
    "O1": "a stop that the signals allow costs no group its majority of running, caught-up replicas",
    "O2": "nodes with --cluster never form a second cluster",
    "O3": "a node with --cluster displaces no member that has its disk, and the cluster does not shrink",
    "O4": "nodes with --cluster form their cluster, and after the faults all are ready without a command",
    "Q1": "a leader that hears no majority confirms no read, and steps down",
    "R2": "a new leader soon has an entry of its own term",
    "R5": "a heartbeat commits only entries that its follower has acknowledged",
    "R10": "a late rejection does not set a follower's progress back",
    "R14": "a node rejects no append that continues what is committed there",
    "R22": "a leader sends no entry again without a reason",
    "S20": "a stale response neither cancels nor repeats the offer of a snapshot",
    "W10": "a leader whose disk hangs steps down, if the others can go on without it",
    "W19": "a node believes that an older copy of its disk was put back only if one was",
}
"""The remaining checks that are named by a code. Reports list these checks only when they fail."""


def meaning_of(oracle: str) -> str:
    """Return the statement of the check with this code, or an empty string for a check that is named by a word."""
    return INVARIANTS.get(oracle) or RULES.get(oracle, "")


def with_meaning(oracle: str, problem: str) -> str:
    """Format a violation as `oracle: problem`, followed by the statement of the check if `oracle` is a code."""
    meaning = meaning_of(oracle)
    return f"{oracle}: {problem}" + (f" ({oracle} means: {meaning})" if meaning else "")
