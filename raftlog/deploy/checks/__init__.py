"""Checks of a release before it is deployed: in a test, and against a running cluster."""
