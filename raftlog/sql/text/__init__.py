"""Splits, classifies and rewrites SQL text, without running it."""
