package activity

import "github.com/duramendb/duramen/tenant/budget/readcost"

// Use holds the time and resources that one or more queries consumed. Times are in seconds.
type Use struct {
	// Seconds is the wall-clock time from the request to the end of the response. CPUSeconds is the
	// total time that the querier's goroutines worked on the query. It exceeds the real CPU time on
	// a busy machine, and excludes work in ingesters and store-gateways.
	Seconds    float64 `json:"seconds"`
	CPUSeconds float64 `json:"cpu_seconds"`
	// QueueSeconds, IngestersSeconds and BlocksSeconds are the times spent waiting for a
	// concurrency slot, for ingesters and for blocks. Reads that overlap with evaluation do not
	// count as waiting.
	QueueSeconds     float64 `json:"queue_seconds"`
	IngestersSeconds float64 `json:"ingesters_seconds"`
	BlocksSeconds    float64 `json:"blocks_seconds"`

	Series  int64 `json:"series"`
	Samples int64 `json:"samples"`
	// Blocks is the number of blocks to read, counted once per selector. BlocksRead is the number
	// of these blocks whose matching series have been looked up.
	Blocks     int64 `json:"blocks"`
	BlocksRead int64 `json:"blocks_read"`
	// BytesRead is the total number of bytes read from the bucket, the local disk and other
	// processes.
	BytesRead      int64 `json:"bytes_read"`
	BucketRequests int64 `json:"bucket_requests"`
	BucketBytes    int64 `json:"bucket_bytes"`
	CachedBytes    int64 `json:"cached_bytes"`
	CachedPages    int64 `json:"cached_pages"`
	// Pieces is the number of pieces into which the query was split. The counts and CPUSeconds include them.
	Pieces int64 `json:"pieces,omitempty"`
}

// UseOf returns a snapshot of the time and resources that a query has used so far, read from the
// query's counters in c.
func UseOf(c *readcost.Cost) Use {
	t := c.Times()
	u := Use{
		Seconds:          t.Total.Seconds(),
		CPUSeconds:       t.Worked.Seconds(),
		QueueSeconds:     t.Waited[readcost.ConcurrencySlot].Seconds(),
		IngestersSeconds: t.Waited[readcost.Ingesters].Seconds(),
		BlocksSeconds:    t.Waited[readcost.BlocksReady].Seconds(),
		Series:           c.Count(readcost.Series),
		Samples:          c.Count(readcost.Samples),
		Blocks:           c.Count(readcost.Blocks),
		BlocksRead:       c.Count(readcost.BlocksRead),
		BucketRequests:   c.Count(readcost.BucketRequests),
		BucketBytes:      c.Count(readcost.BucketBytes),
		CachedBytes:      c.Count(readcost.CachedBytes),
		CachedPages:      c.Count(readcost.CachedPages),
		Pieces:           c.Count(readcost.Pieces),
	}
	u.BytesRead = u.BucketBytes + u.CachedBytes + c.Count(readcost.ReceivedBytes)
	return u
}

// Add adds the query time and resource usage recorded in o to the totals in u.
func (u *Use) Add(o Use) {
	u.Seconds += o.Seconds
	u.CPUSeconds += o.CPUSeconds
	u.QueueSeconds += o.QueueSeconds
	u.IngestersSeconds += o.IngestersSeconds
	u.BlocksSeconds += o.BlocksSeconds
	u.Series += o.Series
	u.Samples += o.Samples
	u.Blocks += o.Blocks
	u.BlocksRead += o.BlocksRead
	u.BytesRead += o.BytesRead
	u.BucketRequests += o.BucketRequests
	u.BucketBytes += o.BucketBytes
	u.CachedBytes += o.CachedBytes
	u.CachedPages += o.CachedPages
	u.Pieces += o.Pieces
}
