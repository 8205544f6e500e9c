"""The cluster token, and the rights that credentials carry."""
