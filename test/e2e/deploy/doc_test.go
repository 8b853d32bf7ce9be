// Package deploy tests the example configurations, dashboards and alerts in the repository's deploy
// directory. It validates them with the tools that consume them, such as promtool and kubectl, and
// against a running Duramen server. The package contains only tests.
package deploy
