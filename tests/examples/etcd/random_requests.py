"""Generates requests over a few keys and leases, so that requests collide. Some requests are invalid."""

KEYS = (b"\0", b"a", b"a\0", b"ab", b"b", b"\xff")
"""Go's sort keeps equal items in order only up to six items, so more keys would make etcd's order arbitrary."""
LEASES = (1, 2, -3)


class RandomRequests:
    def __init__(self, random):
        self.random = random
        self.revision = 1
        """The store's revision, which the caller keeps current."""

    def next(self):
        """Return the name of a method of `Services`, and the fields of its request."""
        lease = {"id": self.random.choice(LEASES)}
        choices = (
            (20, "range", self.range),
            (25, "put", self.put),
            (5, "delete_range", self.delete_range),
            (35, "txn", self.txn),
            (2, "compact", lambda: {"revision": self._revision(), "physical": True}),
            (5, "lease_grant", lambda: {**lease, "ttl": self.random.choice((3600, 9 * 10**9, 10**10))}),
            (2, "lease_revoke", lease.copy),
            (2, "lease_keep_alive", lease.copy),
            (3, "lease_time_to_live", lambda: {**lease, **self._some(0.7, keys=True)}),
            (1, "lease_leases", dict),
        )
        [(_, method, fields)] = self.random.choices(choices, [each[0] for each in choices])
        return method, fields()

    def keys(self):
        return {"key": self._key(), **self._some(0.6, range_end=self.random.choice((b"\0", *KEYS)))}

    def range(self):
        bounds = {
            f"{end}_{kind}_revision": self._revision() for end in ("min", "max") for kind in ("mod", "create")
        }
        number = self.random.randint
        return {
            **self.keys(),
            **self._some(0.1, keys_only=True, count_only=True, **bounds),
            **self._some(0.2, revision=self._revision()),
            **self._some(0.5, limit=number(-1, 3), sort_order=number(0, 2), sort_target=number(0, 4)),
        }

    def put(self):
        return {
            "key": self._key(),
            **self._some(0.6, value=self.random.choice(KEYS), prev_kv=True),
            **self._some(0.2, lease=self.random.choice(LEASES)),
            **self._some(0.05, ignore_value=True, ignore_lease=True),
        }

    def delete_range(self):
        return {**self.keys(), **self._some(0.5, prev_kv=True)}

    def txn(self, depth=0):
        def operation():
            kind = self.random.choice(
                ("range", "put", "put", "delete_range", "txn" if depth < 2 else "range")
            )
            fields = self.txn(depth + 1) if kind == "txn" else getattr(self, kind)()
            if kind == "put" and fields["key"] != b"a":
                fields = {name: value for name, value in fields.items() if not name.startswith("ignore")}
            if kind == "delete_range" and fields.get("range_end") == b"\0":
                # etcd crashes if a transaction deletes a key and then keeps that key's value or lease.
                fields["key"] = max(fields["key"], b"ab")
            return {kind: fields}

        parts = {"compare": self._compare, "success": operation, "failure": operation}
        return {name: [make() for _ in range(self.random.randrange(4))] for name, make in parts.items()}

    def _compare(self):
        operands = (
            {"version": self.random.randrange(3)},
            {"create_revision": self._revision()},
            {"mod_revision": self._revision()},
            {"value": self.random.choice(KEYS)},
            {"lease": self.random.choice((0, *LEASES))},
        )
        target = self.random.randrange(5)
        return {**self.keys(), "target": target, "result": self.random.randrange(4), **operands[target]}

    def _key(self):
        return self.random.choice(KEYS) if self.random.random() < 0.99 else b""

    def _revision(self):
        return self.random.choice((-1, 0, 1, *range(self.revision - 10, self.revision + 2)))

    def _some(self, probability, **fields):
        return {name: value for name, value in fields.items() if self.random.random() < probability}
