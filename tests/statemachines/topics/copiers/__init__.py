"""Programs that copy the topic `source` to `target` exactly once, each with another Kafka client.

In the middle of each transaction, a copier prints its number of records and waits for a line of input. Before every
seventh transaction, a copier writes the same records in a transaction that it aborts. Any error ends the program.
"""
