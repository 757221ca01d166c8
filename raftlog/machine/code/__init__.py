"""Identifies the code of a user's class, and what that code depends on.

- `sources`, `fingerprint`: the modules of a class, and their hash.
- `bytecode`: stands for the source of a module that has none.
- `protection`: finds what the identity of a class does not cover.
- `dependencies`: the libraries, variables and files that a class uses.
- `installed`: the libraries, with their requirements.
- `release_name`: the name and version of the package that contains a class.
- `data_files`, `path_expressions`: the files that a class reads.
- `file_hashes`: reads files in folders and zip files.
- `stored_names`: the names under which a class stores its values.
- `data_flow`: the attributes and globals that a class reads and changes.
- `handler_modules`: rejects handlers that would not run.
"""
