"""What a balancer keeps of the shared state in its state directory, so that a start needs no cluster."""
