"""The Compose file and the Kubernetes manifest, run as processes in network namespaces."""
