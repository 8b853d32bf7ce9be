package auth

import (
	"fmt"
	"strings"
)

// Permission is a set of permissions. A route requires one, and a credential has several.
type Permission uint8

const (
	// Write allows sending samples.
	Write Permission = 1 << iota
	// Read allows queries, and viewing the tenant's rules, limits, blocks and running queries.
	Read
	// Rules allows changing the tenant's rules. A rule can read and write all series of its tenant.
	// It also allows reading and changing the Alertmanager configuration, and posting alerts.
	Rules
	// Silence allows creating, changing and expiring the tenant's silences.
	Silence
	// Admin allows deleting the tenant or its series, and canceling such a deletion.
	Admin
	// Monitor allows viewing the metrics and the health of the processes.
	Monitor
	// Operate allows viewing the settings of the processes and acting on them.
	Operate
	// ListTenants allows viewing lists that cover all tenants. In the credentials file, it is a part
	// of "monitor". Without credentials, every client has Monitor, but ListTenants requires the
	// operator token or the admin API.
	ListTenants
)

// tenantPermissions apply only to the tenants that a credential covers.
const tenantPermissions = Write | Read | Rules | Silence | Admin

// permissionNames lists the names of the credentials file. "requires" is the permission that a
// route requires under the name, and "implies" holds the permissions that come with it.
var permissionNames = [...]struct {
	name              string
	requires, implies Permission
}{
	{"write", Write, 0},
	{"read", Read, 0},
	{"rules", Rules, 0},
	{"silence", Silence, 0},
	{"admin", Admin, 0},
	{"monitor", Monitor, ListTenants},
	{"operate", Operate, Monitor | ListTenants},
}

// parsePermission returns the permissions that a name in the credentials file grants.
func parsePermission(name string) (Permission, error) {
	for _, p := range permissionNames {
		if p.name == name {
			return p.requires | p.implies, nil
		}
	}
	return 0, fmt.Errorf("may has the unknown permission %.20q; must be one of %s", name, ^Permission(0))
}

// Has reports whether p includes all permissions in required.
func (p Permission) Has(required Permission) bool { return p&required == required }

// Names returns the names that the credentials file uses for the permissions in p.
func (p Permission) Names() []string {
	if p.Has(ListTenants) {
		p |= Monitor
	}
	names := []string{}
	for _, n := range permissionNames {
		if p.Has(n.requires) {
			names = append(names, n.name)
		}
	}
	return names
}

// String returns the names of the permissions, separated by commas.
func (p Permission) String() string { return strings.Join(p.Names(), ", ") }
