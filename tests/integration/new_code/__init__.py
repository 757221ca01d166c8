"""Deployments of a changed class on real nodes."""
