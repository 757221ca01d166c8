"""Support for a server's process: build information, logging, certificates, connection limits and errors."""
