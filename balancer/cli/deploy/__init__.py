"""`balancer deploy`. `command` has its options, and `run` its steps."""
