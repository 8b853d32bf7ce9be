package ingesterapi

// TenantListVersion identifies a state of an ingester's tenant list. The zero value requests the
// whole list.
type TenantListVersion struct {
	// Generation is a random number other than 0. It changes when the ingester restarts, removes a
	// tenant or compacts the list. Within a generation, the list only grows.
	Generation uint64 `json:"generation"`
	// Length is the number of entries in the list. A tenant gets another entry whenever it becomes
	// empty or stops being empty.
	Length uint64 `json:"length"`
}

// TenantList lists the tenants that an ingester holds. A tenant is listed before its first sample
// is acknowledged, and for as long as its directory exists.
type TenantList struct {
	Version TenantListVersion
	// Added holds the tenants that were added or changed since the requested version, and may repeat a
	// tenant. If that version has another generation, Added holds all tenants. The slice must not be
	// modified.
	Added []string
	// Empty holds the tenants in Added of which the ingester has no samples, exemplars or metadata.
	// Their Coverage has only a floor and manifest versions. A tenant stops being empty before its
	// next write is acknowledged.
	Empty map[string]Coverage
}
