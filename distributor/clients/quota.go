package clients

const (
	maxTenantsPerSlice = 2 * MaxPerSlice
	// maxTenantsPerCredential lets a gateway with one credential serve more than 100,000 tenants in all slices.
	maxTenantsPerCredential = 8000
)

// Quota counts the tenants of one slice by the credential that has added them. A credential that can invent tenants
// must neither exhaust the memory nor displace the tenants of others. The zero value is ready to use.
type Quota struct {
	total        int
	byCredential map[string]int
}

// Add counts a tenant.
func (q *Quota) Add(credential string) {
	if q.byCredential == nil {
		q.byCredential = map[string]int{}
	}
	q.total++
	q.byCredential[credential]++
}

// Admit counts a tenant if there is room for it, and reports whether there is.
func (q *Quota) Admit(credential string) bool {
	if q.total >= maxTenantsPerSlice || q.byCredential[credential] >= maxTenantsPerCredential {
		return false
	}
	q.Add(credential)
	return true
}
