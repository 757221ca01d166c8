"""etcd's v3 API on raftlog. The README walks through the modules."""
