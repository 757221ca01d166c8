"""Long runs that verify their results, and that tests also use."""
