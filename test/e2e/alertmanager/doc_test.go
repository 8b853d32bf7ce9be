// Package alertmanager tests the built-in Alertmanager with real processes, real receivers and amtool. The tests
// that wait for minutes need -alertmanager.full, which the suite "alertmanager" sets.
package alertmanager
