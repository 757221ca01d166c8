"""The parts of `KeyValue`: its index, pages, transactions, past versions and snapshots."""
