package rollout

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/tenant/auth"
)

// prepareTokens creates the Secret in -tokens-secret for a new installation. It returns an error if
// an existing installation would switch to that Secret. Its clients would then get status 401, and
// Prometheus would drop their samples.
func (r *rollout) prepareTokens(ctx context.Context, in *installation) error {
	if r.tokensSecret == "" {
		return nil
	}
	rejected := cli.CheckFailed(fmt.Errorf("the installation does not use the generated tokens of Secret %s, so "+
		"its clients would be rejected and drop samples; set auth.exposeWithoutTokens if a proxy or the network "+
		"authenticates them, or set auth.existingSecret or auth.credentials; if the Secret was deleted, restore it",
		r.tokensSecret))

	lacksSecret := func(s podSpec) bool {
		return !slices.ContainsFunc(s.Volumes, func(v volume) bool { return v.Secret.SecretName == r.tokensSecret })
	}
	if slices.ContainsFunc(in.pods, func(p pod) bool { return lacksSecret(p.Spec) }) ||
		slices.ContainsFunc(in.sets, func(s statefulSet) bool { return lacksSecret(s.Spec.Template.Spec) }) {
		return rejected
	}
	if err := r.kubernetes(ctx, http.MethodGet, "secrets/"+r.tokensSecret, nil, nil); !errors.Is(err, errNotFound) {
		return err
	}

	// After a full stop, only the volumes show that the installation exists.
	claims, err := list[claim](ctx, r, "persistentvolumeclaims")
	if err != nil {
		return err
	}
	if slices.ContainsFunc(claims, func(c claim) bool { return r.owns(c.Metadata) }) {
		return rejected
	}
	return r.createTokens(ctx)
}

func (r *rollout) createTokens(ctx context.Context) error {
	tokens := append(auth.Generate(),
		auth.Generated{Name: "test", Tenants: "helm-test", May: auth.Read | auth.Write, Token: auth.NewToken()})
	entries := object{"credentials.yaml": string(auth.CredentialsFile(tokens, r.defaultTenant))}
	for _, t := range tokens {
		entries[t.FileName()] = t.Token
	}
	r.logf("creating Secret %s with new tokens", r.tokensSecret)
	return r.kubernetes(ctx, http.MethodPost, "secrets",
		object{"metadata": object{"name": r.tokensSecret}, "stringData": entries}, nil)
}
