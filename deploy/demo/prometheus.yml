# Prometheus configuration for the demo. The demo replaces DURAMEN_ADDRESS, PROMETHEUS_ADDRESS and
# ALERTS_FILE at startup.
global:
  scrape_interval: 5s
  scrape_native_histograms: true

rule_files: [ALERTS_FILE]

scrape_configs:
  - job_name: duramen
    static_configs: [{targets: [DURAMEN_ADDRESS]}]
  - job_name: prometheus
    static_configs: [{targets: [PROMETHEUS_ADDRESS]}]

remote_write:
  - url: http://DURAMEN_ADDRESS/api/v1/push
    protobuf_message: io.prometheus.write.v2.Request
    send_exemplars: true
    send_native_histograms: true
    queue_config:
      batch_send_deadline: 1s # shorter than the default of 5s, so that samples appear sooner
  # Prometheus 3 sends metric metadata (types and help texts) only with remote write 1.0.
  # This entry sends the metadata and drops all samples.
  - name: metadata
    url: http://DURAMEN_ADDRESS/api/v1/push
    metadata_config: {send_interval: 5s}
    write_relabel_configs: [{action: drop}]
