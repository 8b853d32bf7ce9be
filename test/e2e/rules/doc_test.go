// Package rules contains end-to-end tests of recording and alerting rules that run real processes.
// The tests check that rule results match Prometheus, that evaluations survive failures, and that
// each notification is correct and sent once. The package exports nothing. Its subpackage
// alertmanager runs a real Alertmanager for other tests.
package rules
