"""What a database keeps of its links to topics: sources, whose changes go to one, and sinks, which one fills."""
