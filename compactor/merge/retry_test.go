package merge

import (
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

// outage is a bucket whose operations take one second each and that fails for a period, starting at
// a given upload.
type outage struct {
	*faultbucket.Bucket

	mu   sync.Mutex
	ends time.Time
}

// newOutage returns a bucket that fails for d, starting at the upload with the given number.
// Uploads are counted from 1.
func newOutage(t testing.TB, inner bucket.Bucket, put int, d time.Duration) *outage {
	o := &outage{Bucket: faultbucket.New(t, inner, nil)}
	puts := 0
	o.SetPlan(func(op faultbucket.Op) faultbucket.Fault {
		time.Sleep(time.Second)
		o.mu.Lock()
		defer o.mu.Unlock()
		if op.Method == "Put" {
			if puts++; puts == put {
				o.ends = time.Now().Add(d)
			}
		}
		if time.Now().Before(o.ends) {
			return faultbucket.Before
		}
		return faultbucket.None
	})
	return o
}

// reads returns the number of range reads per key, for keys with the given prefix.
func (o *outage) reads(prefix string) map[string]int {
	n := map[string]int{}
	for _, op := range o.Ops() {
		if op.Method == "GetRange" && strings.HasPrefix(op.Key, prefix) {
			n[op.Key]++
		}
	}
	return n
}

// TestMergeResumesAfterBucketOutage checks that a bucket outage during any upload repeats no
// earlier read or upload.
func TestMergeResumesAfterBucketOutage(t *testing.T) {
	for put := range 6 { // 0 means no outage
		faketime.Test(t, func(t *testing.T) {
			w := replicas(t)
			want, _ := w.naive(t)
			j, cfg := w.job(1), Config{Scratch: t.TempDir(), SegmentBytes: 700}
			inner := w.put(t)
			bkt := newOutage(t, inner, put, 3*time.Second)
			if put == 0 {
				bkt.AllowUnusedPlans()
			}
			r, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
			require.NoError(t, err)
			require.Equal(t, want, dump(t, inner, j, r))
			puts := map[string]int{}
			for _, op := range bkt.Ops() {
				if op.Method == "Put" {
					puts[op.Key]++
				}
			}
			again := 0
			for _, n := range puts {
				if n > 1 {
					again++
				}
			}
			require.Equal(t, min(put, 1), again, "put %d: %v", put, puts)
			for key, n := range bkt.reads(tenantID + "/" + w.blocks[0].Entry.ULID.String()) {
				require.LessOrEqual(t, n, 2, key)
			}
		})
	}
}

// TestRetryBudget checks that a job retries for as long as it has been running, and for at most 15
// minutes.
func TestRetryBudget(t *testing.T) {
	for worked, limit := range map[time.Duration]time.Duration{
		0: 0, time.Minute: time.Minute, 5 * time.Hour: maxRetryTime,
	} {
		faketime.Test(t, func(t *testing.T) {
			p := retrier{time.Now()}
			time.Sleep(worked)
			began, tries := time.Now(), 0
			err := p.retry(t.Context(), func() error {
				tries++
				return errkind.Wrap(errkind.Unavailable, io.ErrUnexpectedEOF)
			})
			require.ErrorIs(t, err, io.ErrUnexpectedEOF)
			took := time.Since(began)
			require.LessOrEqual(t, took, limit)
			require.GreaterOrEqual(t, 2*took, limit)
			require.LessOrEqual(t, tries, 1+10+int(limit/maxBackoff))
			require.NoError(t, t.Context().Err())
			tries = 0
			require.ErrorIs(t, p.retry(t.Context(), func() error { tries++; return bucket.ErrNotFound }),
				bucket.ErrNotFound)
			require.Equal(t, 1, tries, "a not-found error is not retried")
		})
	}
}
