"""The web console, which shows a cluster and its state machines, and lets operators act on them.

- `cluster_page`: the cluster's state, and administrators' actions. It uses `status_poller`, `time_series`,
  `plot_marks` and `log_entries`.
- `machine_page`: each state machine's view and forms. `past_queries` answers its queries from the archive.
- `table_view`: pages through the rows of a `Table`.
- `page`: `ConsolePage`, the API with which a state machine builds its view.

The folder `static` has the browser's code.
"""
