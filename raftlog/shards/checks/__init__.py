"""Verifies that a state and its calls behave the same after a split."""
