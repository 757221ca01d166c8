"""The subcommand `raftlog check-release`."""
