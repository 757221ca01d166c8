"""Real archivers in node-tier runs: their store and its faults, a cloned cluster, and the checks of the archive."""
