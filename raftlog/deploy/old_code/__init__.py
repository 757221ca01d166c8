"""Stores the sources of classes, and runs them again: in a standby, and wherever a state is rebuilt outside a node."""
