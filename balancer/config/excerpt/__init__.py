"""Loads an edit of a large configuration without loading all of it.

An *excerpt* is the configuration without the routes and pools that the edit cannot affect. It passes through the same
steps and checks as a whole file. The omitted parts come from the *memo* of the last load.

- `chunks` cuts the text of unchanged parts out of the files, before the parser sees it.
- `memo` has what a load remembers about each part.
- `selection` decides which parts the checks need. It is the only place that knows how parts affect each other.
- `loading` puts these together, and loads the whole configuration in case of doubt.

Invariant: the result is that of `load`, with the same warnings. Errors always come from a whole load.
"""
