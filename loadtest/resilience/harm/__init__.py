"""A campaign in the simulator that searches for harm: scenarios in which the default protections lose requests."""
