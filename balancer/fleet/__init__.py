"""What balancers do together, through the keys of their cluster. `parts` starts all of it."""
