"""The clients of a state machine that is split: its writers, subscribers and watchers, and their history."""
