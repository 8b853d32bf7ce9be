package cli

import (
	"flag"
)

// Confirmation is the flag -confirm of a command that deletes data. Its value must repeat the tenant ID, so
// that neither a typo nor a saved tenant alone causes a deletion. It does not detect a wrong server.
type Confirmation string

// Register registers the flag on f.
func (c *Confirmation) Register(f *flag.FlagSet) {
	f.StringVar((*string)(c), "confirm", "", "The tenant's `ID`. Without it, the command only shows its target.")
}

// Check returns a usage error unless the flag confirms the tenant.
func (c *Confirmation) Check(tenantID string) error {
	switch string(*c) {
	case "":
		return Usagef("no data was deleted; to delete it, repeat the command with -confirm=%s", tenantID)
	case tenantID:
		return nil
	default:
		return Usagef("no data was deleted: -confirm is %q, but the tenant is %q", string(*c), tenantID)
	}
}
