// Package rulestore stores and loads the rule definitions of tenants. Store keeps each tenant's
// rule groups in the bucket as immutable, numbered versions, and serves the HTTP API through which
// mimirtool, cortextool and Grafana read and change them. Files loads Prometheus rule files from
// disk, and Join combines several sources. The rules are evaluated by package ruler.
package rulestore
