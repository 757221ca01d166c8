"""A partition and its records: batches, segments, producers, fetches and compaction."""
