"""Whether a node serves and is ready, and the report of all its components."""
