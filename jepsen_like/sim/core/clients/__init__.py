"""The simulated clients of the core tier.

`clients` generates and retries operations, `requests` defines their messages, and `oracle` checks the results.
`witnessed_reads` chooses and probes the witnesses of reads.
"""
