"""What operators read of a cluster: status, warnings and figures, derived from the status replies of its nodes."""
