# Data sources for the tenant "demo", to which ../prometheus.yml writes, and for the usage series.
apiVersion: 1
datasources:
  - name: Duramen
    uid: duramen-self # The dashboards select this UID.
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
  # The tenant "duramen" holds the usage of all tenants. The Tenant dashboard selects this UID.
  - name: Duramen usage
    uid: duramen-usage
    type: prometheus
    access: proxy
    url: http://duramen:9009/prometheus
    jsonData:
      httpMethod: POST
      timeInterval: 1m
      httpHeaderName1: X-Scope-OrgID
    secureJsonData:
      httpHeaderValue1: duramen
