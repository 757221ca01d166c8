"""The subcommands for backups and archives, and what they share."""
