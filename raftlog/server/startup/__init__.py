"""Steps of a server's start: its progress, new addresses, and the wait for a turn to restart."""
