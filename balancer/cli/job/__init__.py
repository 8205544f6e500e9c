"""Runs the program of `balancer cluster lock`, `elect` or `register`, and tracks all its processes."""
