"""The throughput and the delays of the cluster."""
