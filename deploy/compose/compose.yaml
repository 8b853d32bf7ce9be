# A three-zone Duramen cluster on one machine, with an S3 server, Prometheus, Alertmanager and
# Grafana. See README.md in this directory.
name: duramen

x-duramen: &duramen
  image: duramen
  build: {context: ../.., dockerfile: deploy/Dockerfile}
  restart: unless-stopped
  stop_grace_period: 2m
  depends_on:
    bucket: {condition: service_completed_successfully}
    s3: {condition: service_started}
  environment: &settings
    DURAMEN_DATA_DIR: /data
    DURAMEN_SERVER_HTTP_LISTEN_ADDRESS: 0.0.0.0:9009
    DURAMEN_SERVER_GRPC_LISTEN_ADDRESS: 0.0.0.0:9095
    DURAMEN_MEMBERLIST_BIND_ADDRESS: 0.0.0.0:7946
    DURAMEN_MEMBERLIST_JOIN: duramen-a:7946,duramen-b:7946,duramen-c:7946
    DURAMEN_MEMBERLIST_CLUSTER_LABEL: compose
    # A demo key. Create your own with: openssl rand -base64 32
    DURAMEN_MEMBERLIST_ENCRYPTION_KEYS: ZHVyYW1lbi1jb21wb3NlLWRlbW8ta2V5LTMyLWJ5dGU=
    # Only this machine and the containers below reach the HTTP port, so clients need no token.
    DURAMEN_AUTH_EXTERNAL: "true"
    DURAMEN_RULER_ALERTMANAGER_URLS: http://alertmanager:9093
    # Prometheus evaluates the bundled alerts and sends them to the same Alertmanager.
    DURAMEN_OWN_METRICS_CLUSTER_ALERTS: "false"
    DURAMEN_BUCKET_BACKEND: s3
    DURAMEN_BUCKET_S3_ENDPOINT: s3:7070
    DURAMEN_BUCKET_S3_INSECURE: "true"
    DURAMEN_BUCKET_S3_BUCKET_NAME: metrics
    DURAMEN_BUCKET_S3_REGION: us-east-1
    DURAMEN_BUCKET_S3_LOOKUP: path
    DURAMEN_BUCKET_S3_ACCESS_KEY_ID: duramen
    DURAMEN_BUCKET_S3_SECRET_ACCESS_KEY: duramen-secret

services:
  duramen-a:
    <<: *duramen
    environment: {<<: *settings, DURAMEN_RING_INSTANCE_ID: duramen-a-0, DURAMEN_RING_INSTANCE_ZONE: a}
    volumes: ["data-a:/data"]
    ports: ["127.0.0.1:9009:9009"]
    networks: {default: {aliases: [duramen]}}
  duramen-b:
    <<: *duramen
    environment: {<<: *settings, DURAMEN_RING_INSTANCE_ID: duramen-b-0, DURAMEN_RING_INSTANCE_ZONE: b}
    volumes: ["data-b:/data"]
    ports: ["127.0.0.1:9010:9009"]
    networks: {default: {aliases: [duramen]}}
  duramen-c:
    <<: *duramen
    environment: {<<: *settings, DURAMEN_RING_INSTANCE_ID: duramen-c-0, DURAMEN_RING_INSTANCE_ZONE: c}
    volumes: ["data-c:/data"]
    ports: ["127.0.0.1:9011:9009"]
    networks: {default: {aliases: [duramen]}}

  # The S3 server stores each bucket as a directory. This one-off job creates the bucket.
  bucket:
    image: busybox:1.37
    command: ["mkdir", "-p", "/s3/metrics"]
    volumes: ["s3:/s3"]
  s3:
    image: versity/versitygw:v1.8.0
    command: ["--port", ":7070", "--region", "us-east-1", "posix", "/s3"]
    environment: {ROOT_ACCESS_KEY: duramen, ROOT_SECRET_KEY: duramen-secret}
    volumes: ["s3:/s3"]
    restart: unless-stopped
    depends_on:
      bucket: {condition: service_completed_successfully}

  prometheus:
    image: prom/prometheus:v3.13.0
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --enable-feature=exemplar-storage]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/duramen-alerts.yml:ro
    ports: ["127.0.0.1:9090:9090"]
    restart: unless-stopped
  alertmanager:
    image: prom/alertmanager:v0.31.1
    ports: ["127.0.0.1:9093:9093"]
    restart: unless-stopped
  grafana:
    image: grafana/grafana:12.3.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Admin
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      GF_NEWS_NEWS_FEED_ENABLED: "false"
    volumes:
      - ./grafana:/etc/grafana/provisioning/datasources:ro
      - ../grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ../grafana/dashboards:/etc/grafana/dashboards/duramen:ro
    ports: ["127.0.0.1:3000:3000"]
    restart: unless-stopped

volumes: {data-a: {}, data-b: {}, data-c: {}, s3: {}}
