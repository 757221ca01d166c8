"""Client requests that are pending at a node: commands on their way into the log, and reads that wait for an index.

- `proposals`, `batches`, `forwarding`: queue commands, then propose them or forward them to the leader.
- `leader_feed`, `command_gate`: let a state machine see the queued commands, and hold new commands back.
- `dry_runs`: lets a state machine try a command before the command enters the log.
- `command_versions`: rejects commands that some members could not apply.
- `signature_check`: rejects calls whose caller has another class than the one that would run them.
- `shard_declaration`, `secret_declaration`: write a shard's numbers, and a leader's secret, to the log.
- `handler_gate`: declares the handlers of events, and pushes back when their backlog is full.
- `scheduled_commands`: the commands that the leader proposes for timers and session expiry.
- `replica_reads`, `read_queue`: reads that wait for a read index.
- `watches`: watched queries, which wait for a different result.
- `watch_budget`: the share of time that watched queries get.
- `error_replies`: builds the replies to rejected requests.
- `blocked_machine`: what happens while a slow call blocks the state machine.
"""
