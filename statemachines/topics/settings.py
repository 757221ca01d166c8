"""Topic settings (Kafka's topic configs): their defaults, their valid values, and the versions that support them."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from raftlog.past.levels import RELEASE_0_3
from statemachines.topics.errors import Code, TopicsError

PARTITIONS_VARIABLE = "RAFTLOG_TOPICS_PARTITIONS"
"""The environment variable with the default number of partitions (Kafka's `num.partitions`)."""
MAX_BATCH_BYTES = 1_048_588
"""Kafka's default `message.max.bytes`. The limit of 1 MiB for a client's call does not apply to a front end."""
OLD_MAX_BATCH_BYTES = 1_048_000
"""The batch size limit, and the default of `max.message.bytes`, below `RELEASE_0_3`."""
MIN_SEGMENT_BYTES = 1 << 20
"""The lower bound in bytes for `segment.bytes`, because each segment needs its own files."""
SPREAD = "raftlog.spread"
"""An option of a new topic: `false` keeps the topic in the home. It is not stored."""
_MAX_SPREAD_VALUE_LENGTH = 1_000
"""The max length of a spread topic's setting, so that all its settings fit into one instruction."""
_MAX_INT64 = (1 << 63) - 1
_MAX_INT32 = (1 << 31) - 1


class Setting(NamedTuple):
    """The default and the validation rule of one topic setting."""

    default: str
    allows: Callable[[str], bool]
    allowed: str
    """A description of the valid values, for error messages."""


def split_list(value: str) -> list[str]:
    """Split a comma-separated setting into its non-empty items."""
    return [item.strip() for item in value.split(",") if item.strip()]


def _between(read: Callable[[str], float], lowest: int, highest: int) -> Callable[[str], bool]:
    def allows(value: str) -> bool:
        try:
            return lowest <= read(value) <= highest
        except ValueError:
            return False

    return allows


def _number(default: int, lowest: int, highest: int = _MAX_INT64) -> Setting:
    return Setting(
        str(default), _between(int, lowest, highest), f"a whole number from {lowest:,} to {highest:,}"
    )


def _one_of(*words: str) -> Setting:
    """Return a setting that accepts any of `words`, with the first word as its default."""
    return Setting(words[0], lambda value: value.lower() in words, f"one of {', '.join(words)}")


def _always(word: str) -> Setting:
    return Setting(word, lambda value: value == word, f"always {word!r} here")


def _text(default: str) -> Setting:
    return Setting(default, lambda value: len(value) <= 10_000, "a text of up to 10,000 characters")


def _is_policy(value: str) -> bool:
    return set(split_list(value)) <= {"delete", "compact"}


_VERSION_2_SETTINGS = {
    "cleanup.policy": Setting(
        "delete",
        lambda value: bool(split_list(value)) and _is_policy(value),
        "'delete', 'compact' or 'compact,delete'",
    ),
    "retention.ms": _number(604_800_000, -1),
    "retention.bytes": _number(-1, -1),
    "segment.bytes": _number(64 << 20, MIN_SEGMENT_BYTES),
    "segment.ms": _number(604_800_000, 1),
    "max.message.bytes": _number(OLD_MAX_BATCH_BYTES, 1, OLD_MAX_BATCH_BYTES),
    "delete.retention.ms": _number(86_400_000, 0),
    "min.cleanable.dirty.ratio": Setting("0.5", _between(float, 0, 1), "a number from 0 to 1"),
    "compression.type": _always("producer"),
    "message.timestamp.type": _always("CreateTime"),
}
"""The settings up to version 2 of `Topics`. Do not reorder or reword: replicas compare the error messages."""
_WITHOUT_EFFECT = {
    "compression.type": _one_of("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"),
    "compression.gzip.level": _number(-1, -1, 9),
    "compression.lz4.level": _number(9, 1, 17),
    "compression.zstd.level": _number(3, -131_072, 22),
    "file.delete.delay.ms": _number(60_000, 0),
    "flush.messages": _number(1, 1),
    "flush.ms": _number(0, 0),
    "follower.replication.throttled.replicas": _text(""),
    "index.interval.bytes": _number(4096, 0, _MAX_INT32),
    "leader.replication.throttled.replicas": _text(""),
    "local.retention.bytes": _number(-2, -2),
    "local.retention.ms": _number(-2, -2),
    "message.downconversion.enable": _one_of("false", "true"),
    "message.format.version": _text("3.0-IV1"),
    "min.insync.replicas": _number(1, 1, _MAX_INT32),
    "preallocate": _one_of("false", "true"),
    "segment.index.bytes": _number(10 << 20, 4, _MAX_INT32),
    "segment.jitter.ms": _number(0, 0),
    "unclean.leader.election.enable": _one_of("false", "true"),
}
"""Settings that are accepted and ignored: their guarantee always holds, or clients cannot observe them."""
FIXED = {
    "message.timestamp.type": "CreateTime",
    "message.timestamp.after.max.ms": str(_MAX_INT64),
    "message.timestamp.before.max.ms": str(_MAX_INT64),
    "message.timestamp.difference.max.ms": str(_MAX_INT64),
    "remote.storage.enable": "false",
}
"""Settings with a single valid value, because any other value would promise unimplemented behaviour."""
SETTINGS = {
    **_VERSION_2_SETTINGS,
    "cleanup.policy": Setting("delete", _is_policy, "'delete', 'compact', 'compact,delete' or empty"),
    "segment.bytes": _number(64 << 20, 14),
    "max.message.bytes": _number(MAX_BATCH_BYTES, 1, _MAX_INT32),
    "min.compaction.lag.ms": _number(0, 0),
    "max.compaction.lag.ms": _number(_MAX_INT64, 1),
    **_WITHOUT_EFFECT,
    **{name: _always(value) for name, value in FIXED.items()},
}
DEFAULTS = {name: setting.default for name, setting in SETTINGS.items()}
LISTS = ("cleanup.policy", "follower.replication.throttled.replicas", "leader.replication.throttled.replicas")
"""The settings whose value is a comma-separated list."""
_NEED_VERSION_2 = ("cleanup.policy", "segment.ms", "delete.retention.ms", "min.cleanable.dirty.ratio")
"""The settings that version 1 of `Topics` supports only with their default values."""


def max_batch_bytes(level: int) -> int:
    """Return the byte limit of a batch at a feature level, which is also the default of `max.message.bytes`."""
    return MAX_BATCH_BYTES if level >= RELEASE_0_3 else OLD_MAX_BATCH_BYTES


def validate_setting(name: str, value: str | None, version: int) -> None:
    """Raise `TopicsError` if this version of `Topics` does not accept the setting. None stands for the default."""
    known = SETTINGS if version >= 3 else _VERSION_2_SETTINGS
    if name not in known:
        raise TopicsError(Code.INVALID_CONFIG, f"there is no setting {name!r}; there are {', '.join(known)}")
    if value is not None and not known[name].allows(value):
        raise TopicsError(Code.INVALID_CONFIG, f"{name} is {known[name].allowed}, not {value!r}")


def split_spread_option(settings: Mapping[str, str]) -> tuple[bool, dict[str, str]]:
    """Return whether a new topic is to be spread, and its settings without `SPREAD`. Raises `TopicsError`."""
    others = dict(settings)
    if (choice := others.pop(SPREAD, "true").strip().lower()) not in ("true", "false"):
        raise TopicsError(Code.INVALID_CONFIG, f"{SPREAD} is true or false, not {settings[SPREAD]!r}")
    return choice == "true", others


def validate_spread_settings(settings: Mapping[str, str | None]) -> None:
    """Raise `TopicsError` if a spread topic cannot have these settings."""
    if SPREAD in settings:
        raise TopicsError(Code.INVALID_CONFIG, f"{SPREAD} applies only when a topic is created")
    for name, value in settings.items():
        if len(value or "") > _MAX_SPREAD_VALUE_LENGTH:
            reason = f"{name} of a spread topic is limited to {_MAX_SPREAD_VALUE_LENGTH:,} characters"
            raise TopicsError(Code.INVALID_CONFIG, reason)


def require_version_2(settings: Mapping[str, str | None], version: int) -> None:
    """Raise `TopicsError` if `version` is 1 and a setting needs a later version of `Topics`."""
    for name, value in settings.items():
        if version < 2 and name in _NEED_VERSION_2 and value not in (None, DEFAULTS[name]):
            reason = f"{name} can be set once all nodes run this release"
            raise TopicsError(Code.INVALID_CONFIG, reason)
