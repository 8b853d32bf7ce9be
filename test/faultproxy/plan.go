package faultproxy

import (
	"math/rand/v2"
	"net/http"
	"strings"
	"time"
)

// Always returns a plan that injects f into every request for one of ops. If ops is empty, it
// injects f into all requests.
func Always(f Fault, ops ...Operation) Plan {
	selected := map[Operation]bool{}
	for _, op := range ops {
		selected[op] = true
	}
	return func(r Request) Fault {
		if len(selected) > 0 && !selected[r.Operation] {
			return Fault{}
		}
		return f
	}
}

// Seeded returns a plan that injects a random fault from Any into a fraction of the requests. The
// arguments reads and writes are the fractions for read and write operations. The fault for the
// n-th request depends only on seed, n and the operation. With concurrent clients, the order of the
// requests is not deterministic.
func Seeded(seed uint64, reads, writes float64) Plan {
	return func(r Request) Fault {
		p := writes
		if r.Operation.isRead() {
			p = reads
		}
		rnd := rand.New(rand.NewPCG(seed, uint64(r.N)))
		if rnd.Float64() >= p {
			return Fault{}
		}
		faults := Any(r.Operation, rnd)
		return faults[rnd.IntN(len(faults))]
	}
}

const (
	// dripPause is the time between two pieces of a slow body.
	dripPause = 2 * time.Millisecond
	// maxLateDelay is the maximum delay before a Late fault forwards the abandoned request.
	maxLateDelay = 200 * time.Millisecond
)

// Any returns every kind of fault that an S3 client must tolerate for the operation op. It uses rnd
// to choose sizes and delays, such as the point at which a body is truncated. Stalls last until the
// client disconnects.
func Any(op Operation, rnd *rand.Rand) []Fault {
	failures := []Fault{
		Respond(500, ""), S3Error(500, "InternalError"), S3Error(503, "SlowDown"), Respond(503, ""), Respond(504, ""),
		Reset(), Close(), Stall(nil),
	}
	faults := append([]Fault{
		// HTML pages, as an intermediate proxy would return them.
		Respond(200, "<html><body>Maintenance</body></html>"), Respond(404, "<html><body>Not found</body></html>"),
	}, failures...)

	switch op {
	case GetObject:
		faults = append(faults, Short(rnd.Float64()), Unsized(rnd.Float64()), Flip(), WholeObject())
		fallthrough
	case ListObjects:
		faults = append(faults, Drip(4<<10+rnd.IntN(64<<10), dripPause))
		for _, f := range []Fault{Reset(), Close(), Stall(nil)} {
			faults = append(faults, Cut(rnd.Float64(), f))
		}
	case HeadObject, BucketLocation:
	default:
		faults = append(faults, ResetUpload(), Late(time.Duration(rnd.Int64N(int64(maxLateDelay)))))
		for _, f := range failures {
			faults = append(faults, Applied(f))
		}
	}
	return faults
}

// Operation identifies the S3 API call that an HTTP request makes.
type Operation string

// The S3 operations that the proxy distinguishes.
const (
	GetObject      Operation = "get_object"
	HeadObject     Operation = "head_object"
	PutObject      Operation = "put_object"
	DeleteObject   Operation = "delete_object"
	DeleteObjects  Operation = "delete_objects"
	ListObjects    Operation = "list_objects"
	BucketLocation Operation = "get_bucket_location"
	CreateUpload   Operation = "create_multipart_upload"
	UploadPart     Operation = "upload_part"
	CompleteUpload Operation = "complete_multipart_upload"
	AbortUpload    Operation = "abort_multipart_upload"
	Other          Operation = "other"
)

// isRead reports whether the operation is read-only.
func (op Operation) isRead() bool {
	return op == GetObject || op == HeadObject || op == ListObjects || op == BucketLocation
}

// operations maps an HTTP method and an optional query parameter to an S3 operation. The first
// match wins, so entries with a parameter come before the entry without one.
var operations = []struct {
	method, parameter string
	op                Operation
}{
	{http.MethodGet, "list-type", ListObjects},
	{http.MethodGet, "location", BucketLocation},
	{http.MethodGet, "uploads", Other},
	{http.MethodGet, "", GetObject},
	{http.MethodHead, "", HeadObject},
	{http.MethodPut, "partNumber", UploadPart},
	{http.MethodPut, "", PutObject},
	{http.MethodPost, "delete", DeleteObjects},
	{http.MethodPost, "uploads", CreateUpload},
	{http.MethodPost, "uploadId", CompleteUpload},
	{http.MethodDelete, "uploadId", AbortUpload},
	{http.MethodDelete, "", DeleteObject},
}

func operationOf(r *http.Request) Operation {
	q := r.URL.Query()
	for _, o := range operations {
		if r.Method == o.method && (o.parameter == "" || q.Has(o.parameter)) {
			return o.op
		}
	}
	return Other
}

// keyOf returns the object key of a path-style request, /bucket/key. It returns "" if the request
// addresses the bucket itself.
func keyOf(r *http.Request) string {
	_, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	return key
}
