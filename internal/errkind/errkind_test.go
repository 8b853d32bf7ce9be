package errkind

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
)

// last is the highest kind.
const last = Misdirected

func TestEveryKindIsInTheTable(t *testing.T) {
	for k := Internal; k <= last; k++ {
		require.NotEmpty(t, k.String(), "kind %d", k)
		require.Equal(t, k, Named(k.String()))
		require.GreaterOrEqual(t, k.HTTPStatus(), 400, "kind %s", k)
		require.NotEqual(t, codes.OK, k.GRPCCode(), "kind %s", k)
	}
	require.Len(t, mapping, int(last)+1)
	require.Equal(t, Internal, Named("of a newer version"))
}

func TestRetryableKindsUseStatusesThatRemoteWriteRetries(t *testing.T) {
	// Prometheus retries on 5xx and, if configured, on 429. It drops the data on any other 4xx, so
	// a retryable kind must not use such a status.
	for k := Internal; k <= last; k++ {
		status := k.HTTPStatus()
		if k.Retry() && status != http.StatusTooManyRequests && status != statusClientClosedRequest {
			require.GreaterOrEqual(t, status, 500, "kind %s may be retried", k)
		}
	}
}

func TestOf(t *testing.T) {
	require.Equal(t, Internal, Of(errors.New("x")))
	require.Equal(t, Canceled, Of(fmt.Errorf("push: %w", context.Canceled)))
	require.Equal(t, Unavailable, Of(fmt.Errorf("push: %w", context.DeadlineExceeded)))

	cause := errors.New("disk full")
	err := fmt.Errorf("push: %w", Wrap(Unavailable, cause))
	require.Equal(t, Unavailable, Of(err))
	require.ErrorIs(t, err, cause)
	require.EqualError(t, err, "push: disk full")
	require.NoError(t, Wrap(Invalid, nil))
	require.Equal(t, time.Second,
		RetryAfter(fmt.Errorf("x: %w", &Error{Kind: Limited, RetryAfter: time.Second, Err: cause})))
}

func TestTransientKeepsExistingKind(t *testing.T) {
	require.NoError(t, Transient(nil))
	require.Equal(t, Unavailable, Of(Transient(errors.New("connection reset"))))
	require.Equal(t, Corrupt, Of(Transient(fmt.Errorf("read: %w", New(Corrupt, "checksum")))))
	require.Equal(t, Canceled, Of(Transient(fmt.Errorf("read: %w", context.Canceled))))
}

func TestRetryAfterHeaderIsRoundedUp(t *testing.T) {
	w := httptest.NewRecorder()
	WriteError(w, &Error{Kind: Limited, RetryAfter: 1500 * time.Millisecond, Err: errors.New("too fast")})
	require.Equal(t, http.StatusTooManyRequests, w.Code)
	require.Equal(t, "2", w.Header().Get("Retry-After"))
	require.JSONEq(t, `{"error": "too fast"}`, w.Body.String())
}
