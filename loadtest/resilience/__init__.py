"""What clients notice when backends fail or are overloaded, or when other clients flood the balancer."""
