# Recommended Prometheus configuration for writing to Duramen. Change the address and the tenant.
# The other settings can stay as they are.
global:
  scrape_interval: 15s
  external_labels:
    cluster: example # distinguishes identical series from different Prometheus servers

scrape_configs:
  - job_name: prometheus
    static_configs:
      - targets: [localhost:9090]
  - job_name: duramen # Duramen's metrics, used by the Grafana dashboards and alerts.yml
    static_configs:
      - targets: [localhost:9009]

remote_write:
  - url: http://localhost:9009/api/v1/push
    # Remote write 2.0 sends each label string once per request instead of once per series. It
    # requires Prometheus 3. Remove this line for older versions.
    protobuf_message: io.prometheus.write.v2.Request
    send_exemplars: true # requires --enable-feature=exemplar-storage
    send_native_histograms: true
    headers:
      X-Scope-OrgID: anonymous
    queue_config:
      # Each shard sends one request at a time, so this limits the number of concurrent requests.
      # Prometheus starts with one shard and adds more if it falls behind.
      max_shards: 10
  # Prometheus 3 sends metric metadata (types and help texts) only with remote write 1.0.
  # This entry sends the metadata once a minute and drops all samples.
  - name: metadata
    url: http://localhost:9009/api/v1/push
    headers:
      X-Scope-OrgID: anonymous
    write_relabel_configs: [{action: drop}]
