// Package compaction tests that killing a real compactor process does not affect query results. A
// proxy in front of the S3 server blocks a compaction job at a chosen request, and the test then
// kills the process. A second process serves queries throughout.
//
// The tests treat the compactor as a black box. They check query results, and they check the final
// blocks with promtool. Package compactor/oracle covers all crash points of a job.
package compaction
