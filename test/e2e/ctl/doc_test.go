// Package ctl contains the end-to-end tests of duramenctl. The tests run duramenctl as a process
// against real Duramen and S3 server processes. They check its output and exit codes, as a script
// would.
package ctl
