"""Compares two versions of the balancer as black boxes. Nothing here imports the data path."""
