// Package quorum tests write replication with a distributor and real ingesters that run in one
// process and communicate over gRPC on loopback. Ingesters are killed, restarted, hung, added and
// drained under load. Every acknowledged sample must be stored in a quorum of zones. Package
// e2e/cluster runs similar scenarios with separate processes.
package quorum
