package gossip

import (
	"sync"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/tenant"
)

// maxManifests limits the number of tenants whose latest announced manifest version is remembered.
const maxManifests = 4096

// manifestRelay spreads the news of manifest versions. It is safe for concurrent use.
type manifestRelay struct {
	cluster *clusterIdentity
	pending *memberlist.TransmitLimitedQueue
	// onManifest is called with manifest versions that other members announce. It may be nil.
	onManifest func(tenantID string, version uint64)

	versionsMtx sync.Mutex
	versions    map[string]uint64 // latest broadcast version per tenant
}

// OnManifest registers fn to be called when another ring member reports a newer version of a tenant's
// manifest. fn must not block. OnManifest must be called before the Node starts.
func (r *manifestRelay) OnManifest(fn func(tenantID string, version uint64)) { r.onManifest = fn }

// AnnounceManifest notifies the other instances by gossip that this process has written a new version
// of a tenant's manifest. It does not block. Delivery is not guaranteed, so the other instances must
// also poll the bucket.
func (r *manifestRelay) AnnounceManifest(tenantID string, version uint64) {
	r.broadcastManifest(tenantID, version)
}

// receiveManifest forwards the announcement of another member, and calls onManifest, if the version is new.
func (r *manifestRelay) receiveManifest(tenantID string, version uint64) {
	if tenant.ValidateID(tenantID) == nil && r.broadcastManifest(tenantID, version) && r.onManifest != nil {
		r.onManifest(tenantID, version)
	}
}

// broadcastManifest gossips to the other members that a new version of the tenant's manifest exists. It
// reports whether it queued a message. It queues none if this or a newer version is already known.
func (r *manifestRelay) broadcastManifest(tenantID string, version uint64) bool {
	r.versionsMtx.Lock()
	defer r.versionsMtx.Unlock()
	if version <= r.versions[tenantID] {
		return false
	}
	if len(r.versions) >= maxManifests {
		clear(r.versions)
	}
	r.versions[tenantID] = version
	msg := r.cluster.encode(message{Tenant: tenantID, Version: version})
	r.pending.QueueBroadcast(&broadcast{name: tenantID, msg: msg})
	return true
}
