"""The subcommands for repairing a node or a cluster."""
