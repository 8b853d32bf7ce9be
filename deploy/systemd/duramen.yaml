# /etc/duramen/duramen.yaml for one node of a three-zone cluster. Only the ring section differs
# between nodes. The instance ID defaults to the host name. See docs/reference/configuration.md for all settings.
server:
  # The first start generates tokens. To use your own, set auth.credentials_file.
  http_listen_address: 0.0.0.0:9009
  grpc_listen_address: 0.0.0.0:9095
ring:
  instance_zone: a
memberlist:
  # Set the cluster key as DURAMEN_MEMBERLIST_ENCRYPTION_KEYS in /etc/duramen/environment.
  bind_address: 0.0.0.0:7946
  join: [duramen-a.internal:7946, duramen-b.internal:7946, duramen-c.internal:7946]
  cluster_label: production
ruler:
  # To use the built-in Alertmanager, remove this setting. See docs/how-to/notifications.md.
  alertmanager_urls: http://alertmanager.internal:9093
bucket:
  backend: s3
  s3:
    endpoint: s3.eu-central-1.amazonaws.com
    region: eu-central-1
    bucket_name: metrics
