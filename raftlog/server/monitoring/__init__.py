"""Watches a server's memory and disk, and collects its conditions and its status."""
