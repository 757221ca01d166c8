"""Links between topics and the other machines of a cluster: changes and events become records, records become rows.

`Topics` keeps their `link_state`. `runner` has a `worker` for each on the node that leads: `table_source`,
`event_source` or `table_sink`. The two ends are in different logs, so one command of the receiving machine stores both
what has arrived and the position in the source, and only if that position has not moved (`raftlog docs links`).
"""
