"""Spread topics in the node tier: the production Kafka front end on every node, its clients, and their checks.

- `workload`: what the clients do. Start reading here.
- `brokers`, `kafka_client`: the two ends of simulated Kafka connections.
- `committed_state`: replays the logs during the run, and compares the home with its record groups.
- `history`: what clients have written and read, and its comparison with a recovered or restored cluster.
"""
