"""Reads the configuration and the files that it names, and notices changes of these files.

`config_watch` notices changes of the configuration, and `replaced_files` notices new certificates, error pages and
password files.

`file_states` has the rule of all watchers for "changed, and at rest".
"""
