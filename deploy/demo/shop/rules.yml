name: shop
interval: 15s
rules:
  - record: handler:http_requests:rate5m
    expr: sum by (handler) (rate(http_requests_total[5m]))
  - alert: SlowHandler
    expr: histogram_quantile(0.99, sum by (handler, le) (rate(http_request_duration_seconds_bucket[5m]))) > 1
    labels:
      severity: page
    annotations:
      summary: The p99 latency of {{ $labels.handler }} is {{ $value | humanizeDuration }}.
      description: >-
        More than 1% of requests take longer than 1 second. Customers may leave before they pay. Check the dependencies
        of the handler, starting with the database.
  - alert: RequestsRejected
    expr: sum by (handler) (rate(http_requests_total{code="503"}[5m])) / sum by (handler) (rate(http_requests_total[5m])) > 0.05
    for: 5m
    labels:
      severity: ticket
    annotations:
      summary: Handler {{ $labels.handler }} rejects {{ $value | humanizePercentage }} of requests with HTTP 503.
  - alert: DatabasePoolNearlyFull
    expr: database_connections / 20 > 0.9
    for: 1m
    labels:
      severity: page
    annotations:
      summary: Instance {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its database connections.
  - alert: LowOrderRate
    expr: sum(rate(orders_total[10m])) < 0.1
    for: 10m
    labels:
      severity: page
    annotations:
      summary: The shop has completed fewer than 6 orders per minute for 10 minutes.
  - alert: HighMemoryUsage
    expr: process_resident_memory_bytes > 1e9
    labels:
      severity: ticket
    annotations:
      summary: Instance {{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory.
