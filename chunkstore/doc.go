// Package chunkstore is the long-term storage layer: Prometheus TSDB blocks in object storage, and a
// versioned manifest per tenant that lists them. This package has no code. It only maps the
// subpackages, from the lowest layer to the highest.
//
// Object storage:
//   - bucket defines the object storage interface, with filesystem and in-memory backends.
//   - bucket/s3 is the backend for Amazon S3 and compatible servers.
//   - bucket/backend selects a backend from the configuration or from a URL.
//   - bucket/identity prevents a process from using the wrong bucket.
//   - bucket/thanoslayout presents a bucket in the Thanos layout as the blocks of one tenant.
//   - bucket/versions stores a value as a log of immutable versions, for writers that do not coordinate.
//   - bucket/buckettest is the acceptance test suite for backends and wrappers.
//
// Blocks:
//   - block defines the objects of a block, and uploads, verifies and deletes them.
//   - block/blockreader reads a block sequentially, for verification, compaction and repair.
//   - blockcheck reads every byte of a block and reports each fault.
//   - seriesindex is a second block index, designed for range requests to object storage.
//   - indexbuild builds the series index for a block that has none.
//   - rollup summarizes a day of a series, for exact queries over long time ranges.
//   - timelist stores the timestamps that the chunks of a packed block have in common once.
//
// Tenant metadata:
//   - manifest stores the list of a tenant's blocks as immutable, numbered versions.
//   - tombstone applies series deletions to blocks and to recent samples.
//   - tenantdeletion marks tenants for deletion, and purges their data after the grace period.
//   - objectset stores a mergeable value per tenant, for writers that do not coordinate.
//   - metricmetadata stores the type, help text and unit of a tenant's metrics.
//
// Queries:
//   - reader selects series and chunks from the blocks in the bucket.
//   - cache keeps values in memory and object ranges on local disk.
//   - bucketstore assembles the reader, the series index, the cache and the chunk buffers in one process.
//   - oracle holds only tests, which compare query results with Prometheus' block reader.
//
// See README.md for the guarantees and the bucket layout.
package chunkstore
