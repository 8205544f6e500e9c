"""A campaign in the simulator that searches for harm: sites at which nginx or HAProxy would serve more requests."""
