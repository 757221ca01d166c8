"""Rules for users' classes, which reject or undo what would make replicas differ."""
