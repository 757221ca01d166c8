"""Values, calls and results as JSON, for people and for callers in other languages."""
