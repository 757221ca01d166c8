"""`raftlog cluster --reload`, which deploys the user's files whenever one is saved.

A reload is an ordinary rolling deployment, so it changes nothing that was acknowledged.

One process reads the files, and every node imports that text, so that a second save cannot mix two codes. The first
node is the trial: if it fails, it is started again with the old text.

- `reloader`: decides what to deploy, and goes back to the old code after a failure.
- `project`: the user's folders: watching them, and finding a class that has moved.
- `spares`: processes that have imported raftlog in advance, and become nodes. `spare` is their program.
"""
