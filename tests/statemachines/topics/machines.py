"""Makes `Topics` for tests: the state machine behind raftlog's front end for Kafka clients."""

from raftlog import Context
from raftlog.extend import AnswerBeside, decode_result
from statemachines.topics import Topics
from statemachines.topics.messages import Part
from statemachines.topics.partitions import append_buffer

FILE_BYTES = 50_000


class SmallFiles(Topics):
    """Few records fill a file. Sets the size for its whole process: a test that runs one in its own sets it back."""

    def __init__(self) -> None:
        append_buffer.FILE_BYTES = FILE_BYTES
        super().__init__()


def empty_topics(folder=None):
    """A machine that keeps its records in the folder, or in memory."""
    topics = Topics()
    if folder is not None:
        folder.mkdir(exist_ok=True)
        topics.use_scratch_folder(folder)
    return topics


def new_topics(folder=None, **settings):
    """The same with the topic `t`, which has one partition."""
    topics = empty_topics(folder)
    topics.create(Context(), "t", 1, settings)
    return topics


def read_part(topics, offset, most=1 << 20):
    """What the partition has from this offset on."""
    part = Part("t", 0, offset, most)
    try:
        (found,) = topics.read([part], 1 << 20)
    except AnswerBeside as beside:  # the file has left the page cache
        (found,) = decode_result(Topics.read, beside.work())
    return found
