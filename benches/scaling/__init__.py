"""The benchmark of `make bench-scaling`: how throughput grows with the nodes."""
