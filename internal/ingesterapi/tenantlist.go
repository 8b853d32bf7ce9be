package ingesterapi

// TenantListVersion identifies a state of an ingester's tenant list. The zero value requests the
// whole list.
type TenantListVersion struct {
	// Generation is a random number other than 0. It changes when the ingester restarts or removes a
	// tenant. Within a generation, the list only grows.
	Generation uint64 `json:"generation"`
	// Length is the number of tenants in the list.
	Length uint64 `json:"length"`
}

// TenantList lists the tenants that an ingester holds. A tenant is listed before its first sample
// is acknowledged, and for as long as its directory exists.
type TenantList struct {
	Version TenantListVersion
	// Added holds the tenants that were added since the requested version. If that version has
	// another generation, Added holds all tenants. The slice must not be modified.
	Added []string
}
