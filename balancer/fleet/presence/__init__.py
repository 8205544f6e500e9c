"""Which balancers and members there are, what they report about themselves, and what is wrong with them."""
