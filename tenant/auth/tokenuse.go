package auth

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"
)

// maxRemovedTokens limits the number of tokens that are remembered after their removal from the file.
const maxRemovedTokens = 10_000

// TokenUse describes a token and its use in this process.
type TokenUse struct {
	Hash       TokenHash
	Credential *Credential
	// Until is the zero time if the token does not expire.
	Until time.Time
	// LastUse is the time of the last accepted request in Unix seconds, or 0.
	LastUse int64
}

// Tokens returns the tokens of the credentials file, in no particular order.
func (g *Guard) Tokens() iter.Seq[TokenUse] {
	return func(yield func(TokenUse) bool) {
		for hash, s := range *g.secrets.Load() {
			if !yield(TokenUse{hash, s.credential, s.until, s.lastUse.Load()}) {
				return
			}
		}
	}
}

// RemovedTokens returns the tokens that earlier versions of the credentials file had.
func (g *Guard) RemovedTokens() []TokenUse {
	g.removed.mu.Lock()
	defer g.removed.mu.Unlock()
	return slices.Collect(maps.Values(g.removed.tokens))
}

// RestoreTokens adds the uses that an earlier process has recorded. It grants no access. The
// credentials file must have been loaded.
func (g *Guard) RestoreTokens(uses []TokenUse) {
	current := *g.secrets.Load()
	var removed []TokenUse
	for _, use := range uses {
		if s, ok := current[use.Hash]; ok {
			s.lastUse.CompareAndSwap(0, use.LastUse)
		} else {
			removed = append(removed, use)
		}
	}
	g.removed.update(removed, current)
}

// recordUse writes at most once per second, so that concurrent requests do not contend for the cache line.
func (s secret) recordUse(now time.Time) {
	if at := now.Unix(); s.lastUse.Load() != at {
		s.lastUse.Store(at)
	}
}

// carryOver passes the uses to the next version of the file, and remembers the tokens that it lacks.
func (g *Guard) carryOver(previous, next secrets) {
	var removed []TokenUse
	for hash, old := range previous {
		if s, ok := next[hash]; ok {
			s.lastUse = old.lastUse
			next[hash] = s
		} else {
			removed = append(removed, TokenUse{hash, old.credential, old.until, old.lastUse.Load()})
		}
	}
	g.removed.update(removed, next)
}

// removedTokens attributes rejected requests to their former credential. It is never used for authentication.
type removedTokens struct {
	mu     sync.Mutex
	tokens map[TokenHash]TokenUse
}

// update adds the removed tokens, and deletes the tokens that are valid again. Above the limit, it
// keeps the most recently used tokens.
func (r *removedTokens) update(removed []TokenUse, valid secrets) {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := slices.AppendSeq(removed, maps.Values(r.tokens))
	slices.SortStableFunc(all, func(a, b TokenUse) int { return cmp.Compare(b.LastUse, a.LastUse) })
	r.tokens = map[TokenHash]TokenUse{}
	for _, use := range all {
		if _, ok := valid[use.Hash]; !ok && len(r.tokens) < maxRemovedTokens {
			r.tokens[use.Hash] = use
		}
	}
}

func (r *removedTokens) find(hash TokenHash) *Credential {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.tokens[hash].Credential
}
