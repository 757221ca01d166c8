"""The sandbox, which makes a command deterministic whatever it calls. It guards against mistakes, not against attacks.

The functions of Python that reach outside a program are redirected once for each process. They behave as before, except
on a thread that runs in a *scope*, such as that of a command.

- `scope`: the running scope, and whose calls it covers.
- `clocks`, `randomness`, `effects`: the redirected functions, and what they do in a scope.
- `installation`: redirects them.
- `model_clocks`: pydantic's comparisons with the present.
- `sets`: the order of plain copies of stored sets.
- `queries`: the scope of queries, and the present time that they see.
- `calls`: the scopes of commands and plain instances.
"""
