// Package kubernetes tests the Helm chart and the generated manifests on a real Kubernetes cluster.
// "make suites ONLY=kubernetes" starts the cluster with the script "cluster", and runs the test inside its network.
// Elsewhere, the test is skipped.
package kubernetes
