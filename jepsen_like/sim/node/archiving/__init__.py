"""Real archivers in node-tier runs, and the checks of the archive that they write.

- `archivers`: starts, kills and restarts archiver processes.
- `faulty_store`: the archivers' object store.
- `clone`: a copied cluster whose archiver must not write to the archive.
- `record`, `checks`: copies of the archive taken during the run, and their validation afterwards.
"""
