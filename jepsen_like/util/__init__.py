"""Helpers for the laboratory's commands: `console` output, `exit_codes`, `html`, a `process_pool` and others."""
