package admin

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

const (
	tokensMethod memberrpc.Method[string, TokenList] = "tokens"

	maxListedTokens = 10_000
	// hashPrefixDigits is enough to find a token in the credentials file.
	hashPrefixDigits = 8
)

// Token describes one secret of the credentials file.
type Token struct {
	Credential string    `json:"credential"`
	HashPrefix string    `json:"hash_prefix"`
	Tenants    []string  `json:"tenants"`
	May        []string  `json:"may"`
	Until      time.Time `json:"until,omitzero"`
	// LastUse is the time of the last request that any member has authenticated with the token.
	LastUse time.Time `json:"last_use,omitzero"`
}

// TokenList is the response of GET /api/v1/tokens.
type TokenList struct {
	Tokens    []Token `json:"tokens"`
	Truncated bool    `json:"truncated,omitempty"`
	// Since is the time from which all responding members have recorded the uses.
	Since   time.Time               `json:"since,omitzero"`
	Missing []memberrpc.Unreachable `json:"missing,omitempty"`
}

// normalize sorts the tokens, keeps the last use of each, and applies the limit.
func (l *TokenList) normalize() {
	compare := func(a, b Token) int {
		return cmp.Or(cmp.Compare(a.Credential, b.Credential), cmp.Compare(a.HashPrefix, b.HashPrefix))
	}
	slices.SortFunc(l.Tokens, func(a, b Token) int { return cmp.Or(compare(a, b), b.LastUse.Compare(a.LastUse)) })
	l.Tokens = slices.CompactFunc(l.Tokens, func(a, b Token) bool { return compare(a, b) == 0 })
	if len(l.Tokens) > maxListedTokens {
		l.Tokens, l.Truncated = l.Tokens[:maxListedTokens], true
	}
}

func (a *API) reportTokens(_ context.Context, tenantID string) (list TokenList, _ error) {
	if a.proc.TokenUses == nil {
		return list, nil
	}
	list.Since = time.Unix(a.proc.TokenUses.Since(), 0).UTC()
	for use := range a.proc.Guard.Tokens() {
		c := use.Credential
		if tenantID != "" && !c.Covers(tenantID) {
			continue
		}
		t := Token{
			Credential: c.Name, HashPrefix: use.Hash.String()[:hashPrefixDigits], Tenants: nonNil(c.Tenants),
			May: c.May.Names(), Until: use.Until,
		}
		if use.LastUse != 0 {
			t.LastUse = time.Unix(use.LastUse, 0).UTC()
		}
		list.Tokens = append(list.Tokens, t)
	}
	list.normalize()
	return list, nil
}

// ServeTokens serves GET /api/v1/tokens. The parameter "tenant" selects the credentials that cover a tenant.
func (a *API) ServeTokens(w http.ResponseWriter, r *http.Request) {
	tenantID := r.FormValue("tenant")
	if err := tenant.ValidateID(tenantID); err != nil && tenantID != "" {
		errkind.WriteError(w, err)
		return
	}
	responses, missing := tokensMethod.CallAll(r.Context(), a.proc.Members, tenantID)
	list := TokenList{Tokens: []Token{}, Missing: missing}
	for _, response := range responses {
		list.Tokens = append(list.Tokens, response.Value.Tokens...)
		list.Truncated = list.Truncated || response.Value.Truncated
		list.Since = timecmp.Later(list.Since, response.Value.Since)
	}
	list.normalize()
	errkind.WriteJSON(w, http.StatusOK, list)
}
