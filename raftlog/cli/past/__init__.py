"""What the commands that read an archive share: `options` opens it, `asking` runs commands on it, `text` prints."""
