package clients

const (
	maxTenantsPerSlice = 2 * MaxPerSlice
	// maxTenantsPerCredential lets a gateway with one credential serve more than 100,000 tenants in all slices.
	maxTenantsPerCredential = 8000
	maxRejectionsPerSlice   = 1000
	// reservedPerCredential is the number of clients, and of rejections, that a credential can have in a slice
	// that a few other credentials have filled.
	reservedPerCredential = MaxPerTenant
)

// resource is a kind of entry that a Quota counts.
type resource int

const (
	tenantEntries resource = iota
	clientEntries
	rejectionEntries
	resourceCount
)

type entryCounts [resourceCount]int32

// Quota counts the tenants, clients and rejections of one slice by credential. A credential that can invent tenants
// must neither exhaust the memory nor displace the entries of others. The zero value is ready to use.
type Quota struct {
	// reserved counts only the first reservedPerCredential entries of each credential.
	total, reserved entryCounts
	byCredential    map[string]entryCounts
}

// AdmitTenant counts a tenant if there is room for it, and reports whether there is.
func (q *Quota) AdmitTenant(credential string) bool {
	full := q.total[tenantEntries] >= maxTenantsPerSlice
	if full || q.byCredential[credential][tenantEntries] >= maxTenantsPerCredential {
		return false
	}
	q.add(tenantEntries, credential)
	return true
}

// AddClient counts a client.
func (q *Quota) AddClient(credential string) { q.add(clientEntries, credential) }

// FitsClient reports whether a credential may add a client to a tenant that already has a client.
func (q *Quota) FitsClient(credential string) bool {
	return q.fits(clientEntries, credential, MaxPerSlice)
}

func (q *Quota) fits(r resource, credential string, limit int32) bool {
	return q.total[r] < limit || q.reserved[r] < limit && q.byCredential[credential][r] < reservedPerCredential
}

func (q *Quota) add(r resource, credential string) {
	if q.byCredential == nil {
		q.byCredential = map[string]entryCounts{}
	}
	counts := q.byCredential[credential]
	if counts[r] < reservedPerCredential {
		q.reserved[r]++
	}
	q.total[r]++
	counts[r]++
	q.byCredential[credential] = counts
}
