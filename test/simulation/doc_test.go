// Package simulation runs clusters of whole Duramen processes in one testing/synctest bubble.
//
// The processes have default settings and real files. Only their hosts are simulated: the network, DNS,
// the clock, the power supply and the bucket. Clients write and read over HTTP throughout a scenario.
//
// A world holds the network and its clusters. A member is one instance of a cluster, with its host and
// disk. A process is one run of a member. A violation is a response that breaks a promise of Duramen,
// such as a result that lacks an acknowledged sample and has no warning. Any violation fails the test.
//
// time.Sleep advances the fake clock. A seed determines the faults, but not the order of goroutines, so a
// failure may need several runs. See docs/development/testing.md for the flags.
package simulation
