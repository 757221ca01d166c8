"""Human-readable reports of simulated and real test runs.

For simulated runs:

- `summary`, `feature_pairs`: the summary of a campaign, for the terminal or as JSON.
- `trace`, `timeline`: the events of one run, as text or as an interactive HTML page.
- `replay_commands`: the shell commands that replay or shrink a run.

For runs on real processes:

- `pages/`: HTML pages with plots.
- `record`: one line of JSON per run, and Markdown tables of those lines.
"""

import raftlog as raftlog  # `raftlog.util.process.startup` must precede the other imports
