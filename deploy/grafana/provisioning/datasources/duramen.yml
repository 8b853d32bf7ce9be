# Data source for one tenant. For each additional tenant, copy the entry and change the name and
# httpHeaderValue1.
apiVersion: 1
datasources:
  - name: Duramen
    type: prometheus
    access: proxy
    url: http://localhost:9009/prometheus
    jsonData:
      httpMethod: POST
      timeInterval: 15s # Set this to your scrape interval. It is the minimum step of a panel.
      httpHeaderName1: X-Scope-OrgID
    secureJsonData:
      httpHeaderValue1: anonymous
  # The dashboards select this UID. A single node stores its own metrics in the tenant "duramen". For a
  # cluster, set the URL or the tenant that has the scraped metrics of Duramen.
  - name: Duramen self-monitoring
    uid: duramen-self
    type: prometheus
    access: proxy
    url: http://localhost:9009/prometheus
    jsonData:
      httpMethod: POST
      timeInterval: 15s
      httpHeaderName1: X-Scope-OrgID
    secureJsonData:
      httpHeaderValue1: duramen
  # The tenant "duramen" holds the usage of all tenants. The Tenant dashboard selects this UID.
  - name: Duramen usage
    uid: duramen-usage
    type: prometheus
    access: proxy
    url: http://localhost:9009/prometheus
    jsonData:
      httpMethod: POST
      timeInterval: 1m
      httpHeaderName1: X-Scope-OrgID
    secureJsonData:
      httpHeaderValue1: duramen
