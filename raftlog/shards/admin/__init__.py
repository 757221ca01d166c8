"""The operator's side of splits and of their trials."""
