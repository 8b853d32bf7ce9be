package tenant

import "github.com/cespare/xxhash/v2"

// Slices is the number of parts into which the tenants are divided, so that a report about one part
// fits into a response between members. Members must agree on it.
const Slices = 16

// SliceOf returns the slice of a tenant, from 1 to Slices.
func SliceOf(id string) int { return int(xxhash.Sum64String(id)%Slices) + 1 }

// Selection selects one tenant, or one slice of the tenants. The zero value selects all tenants.
type Selection struct {
	Tenant string
	Slice  int
}

// Has reports whether a tenant is selected.
func (s Selection) Has(id string) bool {
	return (s.Tenant == "" || s.Tenant == id) && (s.Slice == 0 || s.Slice == SliceOf(id))
}
