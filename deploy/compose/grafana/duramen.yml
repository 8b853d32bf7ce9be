# Data source for the tenant "demo", to which ../prometheus.yml writes.
apiVersion: 1
datasources:
  - name: Duramen
    type: prometheus
    access: proxy
    url: http://duramen:9009/prometheus
    isDefault: true
    jsonData:
      httpMethod: POST
      timeInterval: 15s
      httpHeaderName1: X-Scope-OrgID
    secureJsonData:
      httpHeaderValue1: demo
