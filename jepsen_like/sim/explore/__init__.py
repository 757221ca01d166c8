"""The explorer: a model checker that tries every order of events in a small cluster of real Raft cores.

- `scope` bounds an exploration, and `action` defines the events.
- `nodes` runs one input on one node, and `steps` caches the results.
- `space` combines node states into cluster states, and `search` visits those breadth first.
- `witnessed_reads` checks the reads that clients confirm themselves.
- `recovery` checks liveness from sampled states, and `golden_script` turns a failing path into a test.
"""
