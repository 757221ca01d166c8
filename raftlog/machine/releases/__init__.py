"""Keeps calls, results, timers and events whole when their writer and their reader have different classes."""
