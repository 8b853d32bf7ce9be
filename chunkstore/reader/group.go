package reader

import (
	"context"
	"slices"
	"sync/atomic"
)

// SessionGroup makes the sessions of one query share the memory limit of a query. A query of several
// tenants has one session per tenant. Without a group, it would wait for memory in one session while
// it holds memory in the others, which can deadlock.
//
// The zero value is an empty group. The sessions of a group must not be used concurrently.
type SessionGroup struct {
	// MaxChunkBytes limits the chunks that all sessions return together. 0 means no limit.
	MaxChunkBytes int64

	chunkBytes atomic.Int64
	sessions   []*session
}

type sessionGroupKey struct{}

// Context returns a context that adds each BucketSource session that reads with it to the group.
func (g *SessionGroup) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, sessionGroupKey{}, g)
}

// joinGroup adds the session to the group in ctx, if there is one.
func (s *session) joinGroup(ctx context.Context) {
	if g, ok := ctx.Value(sessionGroupKey{}).(*SessionGroup); ok && s.group == nil {
		s.group, g.sessions = g, append(g.sessions, s)
	}
}

// leaveGroup removes the session from its group, if it has one.
func (s *session) leaveGroup() {
	if g := s.group; g != nil {
		g.sessions = slices.DeleteFunc(g.sessions,
			func(other *session) bool { return other.sessionState == s.sessionState })
	}
}

// heldByQuery returns the bytes that the session and the other sessions of its group have reserved.
func (s *session) heldByQuery() (held int64) {
	if s.group == nil {
		return s.held
	}
	for _, member := range s.group.sessions {
		held += member.held
	}
	return held
}

// yield frees the memory of all sessions of the group.
func (g *SessionGroup) yield() {
	for _, s := range g.sessions {
		if s.held > 0 {
			s.Yield()
		}
	}
}
