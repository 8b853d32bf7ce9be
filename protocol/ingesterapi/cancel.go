package ingesterapi

import (
	"context"

	"github.com/duramendb/duramen/internal/errkind"
)

// ErrReadCanceled is the cause with which an ingester cancels a request that delays a head compaction
// or the closing of a TSDB.
var ErrReadCanceled = errkind.New(errkind.Unavailable,
	"read canceled because it delayed a head compaction or the closing of a TSDB; retry it, and "+
		"request less data or read the response faster")

type readCancelKey struct{}

// WithReadCancel returns a context that an ingester in this process can cancel with ErrReadCanceled.
// A server must use it for each request whose duration depends on the client, and must close the
// queriers of a canceled request soon. The ingester cannot close them itself, because their chunks
// point into memory-mapped files.
func WithReadCancel(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	return context.WithValue(ctx, readCancelKey{}, cancel), cancel
}

// ReadCancelFunc returns the function that cancels the request of ctx. It returns nil unless ctx
// derives from WithReadCancel.
func ReadCancelFunc(ctx context.Context) context.CancelCauseFunc {
	cancel, _ := ctx.Value(readCancelKey{}).(context.CancelCauseFunc)
	return cancel
}
