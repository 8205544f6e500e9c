"""The side of the daemon in `balancer deploy`."""
