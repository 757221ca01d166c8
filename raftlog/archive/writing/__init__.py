"""The archiver. `archiver` runs the parts: `presence` with the nodes, `entries` and `snapshots` of each group, and
`removal` of what is too old or is to be forgotten."""
