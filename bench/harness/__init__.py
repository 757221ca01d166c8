"""What the benchmarks share: processes and clusters, workloads, options and output."""
