# Minimal configuration. It uses remote write 1.0 and the default tenant "anonymous".
scrape_configs:
  - job_name: prometheus
    static_configs:
      - targets: [localhost:9090]

remote_write:
  - url: http://localhost:9009/api/v1/push
