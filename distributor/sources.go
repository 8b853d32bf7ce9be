package distributor

import (
	"math"
	"sync"
	"sync/atomic"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/distributor/tenantcache"
)

// sourceOverheadBytes estimates the memory of one source in a sourceTable, excluding its names.
const sourceOverheadBytes = 128

// maxSourceBytes limits the memory of a sourceTable, so that long names cannot fill the budget that all
// tenants share.
const maxSourceBytes = 16 << 20

// sourceTable numbers the HA replicas whose series are in a series cache, so that a cache entry
// needs only 16 bits to name its replica. The number 0 stands for a series without HA labels.
//
// Numbers are never reused, because entries may still refer to them. If the table is full, the
// whole cache is replaced. A sourceTable is safe for concurrent use.
type sourceTable struct {
	exhausted atomic.Bool

	mu      sync.RWMutex
	sources []hapair.Source // the source with the number n is at index n-1
	numbers map[hapair.Source]uint16
	bytes   int64
	closed  bool
}

// get returns the source with the number n, which must be a result of t.add.
func (t *sourceTable) get(n uint16) hapair.Source {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.sources[n-1]
}

// add returns the number of s, and assigns one if necessary. It returns 0 if there is no room.
func (t *sourceTable) add(s hapair.Source, account *tenantcache.Account) uint16 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n, ok := t.numbers[s]; ok {
		return n
	}
	if len(t.sources) == math.MaxUint16 || t.bytes >= maxSourceBytes {
		t.exhausted.Store(true)
		return 0
	}
	if t.closed || account.Full() {
		return 0
	}

	if t.numbers == nil {
		t.numbers = map[hapair.Source]uint16{}
	}
	t.sources = append(t.sources, s)
	t.numbers[s] = uint16(len(t.sources))
	size := int64(len(s.Cluster) + len(s.Replica) + sourceOverheadBytes)
	t.bytes += size
	account.Add(size)
	return t.numbers[s]
}

// close returns the table's memory to the account. Requests that are still running can call get.
func (t *sourceTable) close(account *tenantcache.Account) {
	t.mu.Lock()
	defer t.mu.Unlock()
	account.Add(-t.bytes)
	t.bytes, t.closed = 0, true
}
