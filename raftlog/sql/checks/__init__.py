"""The part of SQL in `check_machine` and `check_upgrade`."""
