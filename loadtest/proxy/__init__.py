"""What a request costs: CPU time, instructions and latency."""
