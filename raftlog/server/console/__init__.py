"""The web console, which shows a cluster and its state machines, and lets operators act on them.

- `cluster_page`: the cluster's state, and administrators' actions. It uses `status_poller`, `time_series`,
  `plot_marks` and `log_entries`.
- `machine_page`: each state machine's view and forms. `past` is the interface for its queries of a past moment.
- `table_view`: pages through the rows of a `Table`.
- `page`: `ConsolePage`, the API with which a state machine builds its view.

The folder `static` has the browser's code.

Views use linearizable reads, so they show an error while there is no leader. The default view shows the first
twelve queries that need no arguments, and an empty field of a form means the parameter's default. A table's page
takes a prefix or a first key as the page shows it: binary data as `0x00ff`, and a tuple by its first part or as
JSON.
"""
