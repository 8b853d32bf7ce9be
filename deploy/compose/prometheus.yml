# Scrapes Prometheus and the Duramen cluster, evaluates the bundled alerts, and writes all samples to
# the tenant "demo". The host name duramen resolves to all three nodes.
global:
  scrape_interval: 15s
  external_labels: {cluster: compose}

rule_files: [/etc/prometheus/duramen-alerts.yml]

alerting:
  alertmanagers:
    - static_configs:
        - targets: [alertmanager:9093]

scrape_configs:
  - job_name: prometheus
    static_configs:
      - targets: [localhost:9090]
  - job_name: duramen
    static_configs:
      - targets: [duramen-a:9009, duramen-b:9009, duramen-c:9009]

remote_write:
  - url: http://duramen:9009/api/v1/push
    protobuf_message: io.prometheus.write.v2.Request
    send_exemplars: true
    send_native_histograms: true
    headers: {X-Scope-OrgID: demo}
  # Prometheus 3 sends metric metadata (types and help texts) only with remote write 1.0.
  # This entry sends the metadata and drops all samples.
  - name: metadata
    url: http://duramen:9009/api/v1/push
    headers: {X-Scope-OrgID: demo}
    write_relabel_configs: [{action: drop}]
