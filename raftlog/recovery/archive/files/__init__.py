"""The files of an archive.

- `format`: the names and contents of the files. Start here.
- `store`: the storage backends, a directory or a bucket.
- `archive_files`: reads and writes files, with compression, `encryption` and verification.
- `verifier`: decides without a key whether a file may be relied on.
- `catalog`: works out from file names which moments can be restored, and from which files.
"""
