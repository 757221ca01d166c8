"""What is done with an archive: `history` finds moments, `past` gives the state of one, and the rest builds on that."""
