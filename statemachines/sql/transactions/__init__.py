"""Interactive transactions on the nodes: their steps, the write lock, and the commit pipeline."""
