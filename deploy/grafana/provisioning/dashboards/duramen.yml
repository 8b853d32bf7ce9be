# Loads all dashboards from the directory in options.path. Mount deploy/grafana/dashboards there.
apiVersion: 1
providers:
  - name: duramen
    folder: Duramen
    type: file
    options:
      path: /etc/grafana/dashboards/duramen
