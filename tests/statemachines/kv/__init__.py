"""Tests of the ready-made state machines, in folders that mirror `statemachines`."""
