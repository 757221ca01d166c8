"""The Kafka clients of runs with spread topics, and their checks.

- `workload`: what the clients do. Start reading here.
- `cleanup`: the clients of topics with retention or compaction, which need not be spread.
- `kafka_client`: connections with faults, and routing by Metadata.
- `committed_state`: replays the logs during the run, and compares the home with its record groups.
- `history`: what clients have written and read, and its comparison with a recovered or restored cluster.
"""
