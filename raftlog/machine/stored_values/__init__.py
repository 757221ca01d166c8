"""What becomes of stored values under another class. Takeovers and migrations decide by these findings.

- `places`: the positions in stored data, with the new code's types.
- `changes`: compares a value as the old code and the new code store it.
- `mistyped_values`: repairs a value that has never fitted its annotation.
- `varying_defaults`, `initial_values`: find defaults that would differ between replicas.
- `approvals`: the IDs by which an operator approves losses.
"""
