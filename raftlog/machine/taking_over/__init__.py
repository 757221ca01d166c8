"""Carries a state from one code to the next.

- `old_state`: the state that the code in force keeps for a node with other code.
- `takeover`, `table_takeover`: restore a snapshot of other code, and check that nothing is lost.
- `renamed_attributes`: finds a rename by the snapshot alone, if the old class no longer runs.
"""
