"""`python -m loadtest instructions`: the instructions that a worker executes per request, counted by callgrind."""
