"""The console's pages of topics."""
