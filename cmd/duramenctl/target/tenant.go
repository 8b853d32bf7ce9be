package target

import (
	"context"
	"slices"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/tenant"
)

// SelectTenant sets an empty s.Tenant to the tenant that a command must write to in the bucket. The
// bucket checks no permissions, so a wrong guess would put the samples into the data of another tenant.
//
// If s has a URL, the server selects the tenant, as for any request. Otherwise the tenant is that of a
// single node with default settings, unless the bucket or the user's settings suggest another tenant.
func (b *Bucket) SelectTenant(ctx context.Context, s *cli.Server) error {
	var err error
	if s.URL != "" {
		err = s.ResolveTenant(ctx)
	} else if s.Tenant == "" {
		s.Tenant, err = tenant.Anonymous, b.requireOnlyAnonymous(ctx, s)
	}
	if err != nil {
		return err
	}
	return CheckWritableTenant(s.Tenant)
}

func (b *Bucket) requireOnlyAnonymous(ctx context.Context, s *cli.Server) error {
	contexts, err := cli.ReadContexts(b.Env)
	if err != nil {
		return err
	}
	current := contexts.ByName[contexts.Current]
	hasToken := s.TokenFile != "" || current.Token != "" || b.Env.Getenv("DURAMENCTL_TOKEN") != ""
	if hasToken || current.Tenant != "" && current.Tenant != tenant.Anonymous {
		return cli.Usagef("-tenant is required, because your token or your context may be for another tenant than %q",
			tenant.Anonymous)
	}

	ids, err := b.Manifests.Tenants(ctx)
	if err != nil {
		return err
	}
	isOther := func(id string) bool { return id != tenant.Anonymous && id != tenant.System }
	if i := slices.IndexFunc(ids, isOther); i >= 0 {
		return cli.Usagef("-tenant is required, because the bucket has other tenants than %q, such as %q",
			tenant.Anonymous, ids[i])
	}
	return nil
}
