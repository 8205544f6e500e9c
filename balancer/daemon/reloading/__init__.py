"""Hot reload: `gather` collects `inputs`, `decide` makes a `plan`, and `apply` commits it. `reload` drives them."""
