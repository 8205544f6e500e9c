"""DNS lookups of the host names of backends: when to look them up, and which answers to accept.

`known_name` decides which addresses a name has, `look_up_schedule` decides when a name is looked up, `dead_names`
finds the names whose addresses all fail, and `service` reads SRV records.
"""
