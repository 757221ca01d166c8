"""The subcommands for developing on one host."""
