apiVersion: v2
name: duramen
description: Long-term storage for Prometheus metrics
type: application
# Both versions must equal internal/version/VERSION.
version: 0.4.0-dev
appVersion: 0.4.0-dev
kubeVersion: ">=1.29.0-0"
keywords: [prometheus, metrics, monitoring]
