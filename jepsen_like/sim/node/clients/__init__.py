"""Simulated clients, which run workloads through the real client library and check the results.

- `callers`: client processes and the workload protocols.
- `workloads`: runs the matching workload against each group.
- `registers`, `watchers`: key-value operations and event subscribers.
- `transactions`: SQL list-append transactions.
- `sql_bursts`, `sql_replay`: SQL writers that build on queued commits, and the oracle for their results.
- `sql_driver`: runs the DB-API driver deterministically.
- `producers`, `transactional_producers`: topic producers and consumers.
- `journals`: the clients of a state machine that is split.
- `linked_table`: a table that links copy to a topic and a second table.
- `combined`, `receipts`, `past_versions`: the workload of combined plans, and its checks of handlers and history.
- `shelf_programs`: random commands on tables, which are compared with a model.
"""
