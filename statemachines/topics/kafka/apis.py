"""The requests of Kafka's protocol that are answered, with their versions."""

from typing import Any, NamedTuple

from statemachines.topics.kafka.schema import Message, read_message, skip_tagged_fields, write_message


class Api(NamedTuple):
    """One kind of request. See `schema` for how its messages are described."""

    name: str
    """As Kafka's documentation has it."""
    first: int
    """The earliest version that is answered."""
    last: int
    request: str
    answer: str
    flexible: int = 1 << 15
    """The first flexible version (KIP-482); by default there is none."""

    def read_request(self, version: int, frame: bytes, at: int) -> dict[str, Any]:
        """Read a request whose header has been read up to `at`, the end of the client's name.

        Raises:
            Malformed: it is none.
        """
        flexible = version >= self.flexible
        start = skip_tagged_fields(frame, at) if flexible else at
        return read_message(self.request, version, frame, start, flexible=flexible)

    def write_answer(self, version: int, into: bytearray, answer: Message) -> None:
        """Add what follows the correlation id."""
        if self.has_tags_before_answer(version):
            into.append(0)
        write_message(self.answer, version, into, answer, flexible=version >= self.flexible)

    def has_tags_before_answer(self, version: int) -> bool:
        """Whether the answer's header is of version 1. A client reads that of ApiVersions before it knows versions."""
        return version >= self.flexible and self.name != "ApiVersions"


API_VERSIONS = 18
"""The request in which a client asks for the versions of all others."""

APIS = {
    0: Api(
        "Produce", 3, 8,
        "transactional_id:string? acks:int16 timeout_ms:int32 "
        "topics:[name:string partitions:[partition:int32 records:bytes?]]",
        "topics:[name:string partitions:[partition:int32 error:int16 offset:int64=-1 log_append_time:int64=-1 "
        "start:int64=-1@5+ record_errors:[index:int32 message:string?]@8+ message:string?@8+]] throttle_ms:int32",
    ),
    1: Api(
        "Fetch", 4, 11,
        "replica:int32 max_wait_ms:int32 min_bytes:int32 max_bytes:int32 isolation:int8 session:int32@7+ "
        "session_epoch:int32=-1@7+ topics:[name:string partitions:[partition:int32 leader_epoch:int32@9+ offset:int64 "
        "start:int64@5+ max_bytes:int32]] forgotten:[name:string partitions:[int32]]@7+ rack:string@11+",
        "throttle_ms:int32 error:int16@7+ session:int32@7+ topics:[name:string partitions:[partition:int32 "
        "error:int16 end:int64 stable:int64 start:int64@5+ aborted:[producer:int64 first:int64]? "
        "replica:int32=-1@11+ records:bytes?]]",
    ),
    2: Api(
        "ListOffsets", 1, 5,
        "replica:int32 isolation:int8@2+ topics:[name:string partitions:[partition:int32 leader_epoch:int32@4+ "
        "time:int64]]",
        "throttle_ms:int32@2+ topics:[name:string partitions:[partition:int32 error:int16 time:int64=-1 "
        "offset:int64=-1 leader_epoch:int32=-1@4+]]",
    ),
    3: Api(
        "Metadata", 0, 8,
        "topics:[string]? create:bool=1@4+ cluster_operations:bool@8+ topic_operations:bool@8+",
        "throttle_ms:int32@3+ brokers:[id:int32 host:string port:int32 rack:string?@1+] cluster:string?@2+ "
        "controller:int32@1+ topics:[error:int16 name:string internal:bool@1+ partitions:[error:int16 partition:int32 "
        "leader:int32=-1 leader_epoch:int32=-1@7+ replicas:[int32] in_sync:[int32] offline:[int32]@5+] "
        "operations:int32=-2147483648@8+] operations:int32=-2147483648@8+",
    ),
    8: Api(
        "OffsetCommit", 2, 7,
        "group:string generation:int32 member:string instance:string?@7+ retention_ms:int64@-4 "
        "topics:[name:string partitions:[partition:int32 offset:int64 epoch:int32=-1@6+ metadata:string?]]",
        "throttle_ms:int32@3+ topics:[name:string partitions:[partition:int32 error:int16]]",
    ),
    9: Api(
        "OffsetFetch", 1, 5,
        "group:string topics:[name:string partitions:[int32]]?",
        "throttle_ms:int32@3+ topics:[name:string partitions:[partition:int32 offset:int64 epoch:int32@5+ "
        "metadata:string? error:int16]] error:int16@2+",
    ),
    10: Api(
        "FindCoordinator", 0, 2,
        "key:string kind:int8@1+",
        "throttle_ms:int32@1+ error:int16 message:string?@1+ id:int32=-1 host:string port:int32=-1",
    ),
    11: Api(
        "JoinGroup", 0, 5,
        "group:string session_ms:int32 rebalance_ms:int32=-1@1+ member:string instance:string?@5+ protocol_type:string "
        "protocols:[name:string metadata:bytes]",
        "throttle_ms:int32@2+ error:int16 generation:int32=-1 protocol:string leader:string member:string "
        "members:[member:string instance:string?@5+ metadata:bytes]",
    ),
    12: Api(
        "Heartbeat", 0, 3,
        "group:string generation:int32 member:string instance:string?@3+",
        "throttle_ms:int32@1+ error:int16",
    ),
    13: Api(
        "LeaveGroup", 0, 3,
        "group:string member:string@-2 members:[member:string instance:string?]@3+",
        "throttle_ms:int32@1+ error:int16 members:[member:string instance:string? error:int16]@3+",
    ),
    14: Api(
        "SyncGroup", 0, 3,
        "group:string generation:int32 member:string instance:string?@3+ "
        "assignments:[member:string assignment:bytes]",
        "throttle_ms:int32@1+ error:int16 assignment:bytes",
    ),
    15: Api(
        "DescribeGroups", 0, 4,
        "groups:[string] operations:bool@3+",
        "throttle_ms:int32@1+ groups:[error:int16 group:string state:string protocol_type:string protocol:string "
        "members:[member:string instance:string?@4+ client:string host:string metadata:bytes assignment:bytes] "
        "operations:int32=-2147483648@3+]",
    ),
    16: Api(
        "ListGroups", 0, 2,
        "",
        "throttle_ms:int32@1+ error:int16 groups:[group:string protocol_type:string]",
    ),
    API_VERSIONS: Api(
        "ApiVersions", 0, 4,
        "software:string@3+ software_version:string@3+",
        "error:int16 apis:[key:int16 first:int16 last:int16] throttle_ms:int32@1+",
        flexible=3,
    ),
    19: Api(
        "CreateTopics", 2, 4,
        "topics:[name:string partitions:int32 replicas:int16 assignments:[partition:int32 brokers:[int32]] "
        "settings:[name:string value:string?]] timeout_ms:int32 only_check:bool",
        "throttle_ms:int32 topics:[name:string error:int16 message:string?]",
    ),
    20: Api(
        "DeleteTopics", 1, 3,
        "topics:[string] timeout_ms:int32",
        "throttle_ms:int32 topics:[name:string error:int16]",
    ),
    21: Api(
        "DeleteRecords", 0, 1,
        "topics:[name:string partitions:[partition:int32 offset:int64]] timeout_ms:int32",
        "throttle_ms:int32 topics:[name:string partitions:[partition:int32 start:int64=-1 error:int16]]",
    ),
    22: Api(
        "InitProducerId", 0, 1,
        "transactional_id:string? timeout_ms:int32",
        "throttle_ms:int32 error:int16 producer:int64=-1 epoch:int16",
    ),
    32: Api(
        "DescribeConfigs", 1, 2,
        "resources:[kind:int8 name:string settings:[string]?] synonyms:bool",
        "throttle_ms:int32 resources:[error:int16 message:string? kind:int8 name:string settings:[name:string "
        "value:string? fixed:bool source:int8 secret:bool synonyms:[name:string value:string? source:int8]]]",
    ),
    33: Api(
        "AlterConfigs", 0, 1,
        "resources:[kind:int8 name:string settings:[name:string value:string?]] only_check:bool",
        "throttle_ms:int32 resources:[error:int16 message:string? kind:int8 name:string]",
    ),
    35: Api(
        "DescribeLogDirs", 0, 1,
        "topics:[name:string partitions:[int32]]?",
        "throttle_ms:int32 disks:[error:int16 path:string topics:[name:string partitions:[partition:int32 size:int64 "
        "lag:int64 future:bool]]]",
    ),
    37: Api(
        "CreatePartitions", 0, 1,
        "topics:[name:string partitions:int32 assignments:[brokers:[int32]]?] timeout_ms:int32 only_check:bool",
        "throttle_ms:int32 topics:[name:string error:int16 message:string?]",
    ),
    42: Api(
        "DeleteGroups", 0, 1,
        "groups:[string]",
        "throttle_ms:int32 groups:[group:string error:int16]",
    ),
    44: Api(
        "IncrementalAlterConfigs", 0, 0,
        "resources:[kind:int8 name:string settings:[name:string operation:int8 value:string?]] only_check:bool",
        "throttle_ms:int32 resources:[error:int16 message:string? kind:int8 name:string]",
    ),
}  # fmt: skip
"""By the number that a request begins with."""
