"""Benchmarks of single parts of the balancer, without a daemon."""
