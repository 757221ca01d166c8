# A scrape job for the pods of kubernetes.yaml. Replace `default` with your namespace.
#
# The metrics need a client certificate, which annotations such as `prometheus.io/scrape` cannot supply. Give Prometheus
# ca.pem, prometheus.pem and prometheus.key, the alert rules (`raftlog docs metrics`), and the right to list and watch pods.
# Without an access list, that certificate may do everything. Prometheus needs only the role `read`.
scrape_configs:
  - job_name: raftlog
    scheme: https
    tls_config: {ca_file: ca.pem, cert_file: prometheus.pem, key_file: prometheus.key, server_name: raftlog}
    kubernetes_sd_configs:
      - role: pod
        namespaces: {names: [default]}
        selectors: [{role: pod, label: app=raftlog}]
    relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: http, action: keep}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: instance}
rule_files: [alerts.yml]
