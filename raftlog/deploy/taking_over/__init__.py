"""Carries a state from one code to the next.

- `old_state`: the state that the code in force keeps for a node with other code.
- `takeover`: restores a snapshot of other code, and checks that nothing is lost.
- `attribute_takeover`, `table_takeover`, `row_groups`: its parts, which stream attributes and rows.
- `losses`: decides which changes pass, need approval, or are rejected.
"""
