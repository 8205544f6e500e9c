"""A site as people run it: many hosts and routes, edited fields, a log and limits."""
