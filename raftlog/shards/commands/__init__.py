"""The subcommands `raftlog placement` and `raftlog machine split`."""
