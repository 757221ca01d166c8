"""`python -m jepsen_like`: simulates clusters, runs real ones under faults, and checks histories."""

import raftlog.util.process.startup  # noqa: F401 - must precede the other imports
from jepsen_like.cli import main

main()
