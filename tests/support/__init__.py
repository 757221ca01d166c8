"""Helpers that tests of all packages share.

- `cluster`: the simulated cluster of whole nodes. `placement` and `splitting` move and split its groups.
- `servers`: real servers inside the test's event loop.
- `processes`: the `raftlog` command, and the launcher of node processes. `preloading` makes their starts cheap.
- `polling`: waiting for a condition.
- `logs`, `tally`: log entries, commands and a small state machine.
- `scenarios`, `seeds`: decorators and parameters for tests in virtual time.
- `hiding`: keeps a deliberate fault from the static check of classes.
- `line_counter`: a measure of work that does not depend on the host's speed.
"""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
"""The root of the repository. Tests find fixtures and docs from here, so that test files can move."""
