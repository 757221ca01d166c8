"""Has a process that works for a node give way to it."""

import os
from contextlib import suppress
from pathlib import Path


def yield_to_node(niceness: int = 10) -> None:
    """Lower this process's priority, and have the kernel kill it first when memory runs out."""
    os.nice(niceness)
    with suppress(OSError):  # Linux alone has it
        Path("/proc/self/oom_score_adj").write_text("1000")
