# Configuration for `prometheus --agent`. An agent scrapes targets and forwards the samples. It stores
# no blocks and serves no queries.
global:
  scrape_interval: 15s
  external_labels:
    cluster: example

scrape_configs:
  - job_name: prometheus
    static_configs:
      - targets: [localhost:9090]

remote_write:
  - url: http://localhost:9009/api/v1/push
    protobuf_message: io.prometheus.write.v2.Request
    send_exemplars: true
    send_native_histograms: true
  # Prometheus 3 sends metric metadata (types and help texts) only with remote write 1.0.
  # This entry sends the metadata and drops all samples.
  - name: metadata
    url: http://localhost:9009/api/v1/push
    write_relabel_configs: [{action: drop}]
