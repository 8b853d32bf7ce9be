package inflight

import (
	"errors"
	"fmt"
	"io"
	"math/bits"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// BodyIdleTimeout is how long a client may send nothing in the middle of a request body.
	BodyIdleTimeout = 10 * time.Second
	// bodyTimeout limits the time for a whole body, which a client could otherwise send at one byte
	// per BodyIdleTimeout.
	bodyTimeout = 2 * time.Minute

	// firstBufferBytes is the memory that is allocated for a body before any of it has arrived. The
	// buffer doubles whenever it is full, so a false Content-Length costs nothing.
	firstBufferBytes = 16 << 10
	// pooledSizes is the number of buffer sizes that are reused. The largest is 4 MiB.
	pooledSizes = 9
)

// ErrOverBudget is wrapped by the error for a request that is rejected because other requests hold
// the memory that it needs.
var ErrOverBudget = errors.New("too much memory in use by requests in flight")

// BodyTooLargeError means that a request body exceeds the limit of its route.
type BodyTooLargeError struct {
	// Bytes is the declared size of the body, or the size at which reading stopped.
	Bytes, Limit int64
}

func (e *BodyTooLargeError) Error() string {
	return fmt.Sprintf("request too large: the body has at least %d bytes, and the limit for this path is %d; "+
		"this limit is fixed", e.Bytes, e.Limit)
}

// Account holds the memory that is charged to one request. It is not safe for concurrent use, and
// must not be copied after its first use.
type Account struct {
	limiter *Limiter
	sender  sender
	lease   admission.Lease
	buffer  *[]byte  // holds the body; nil before the first read
	partner *Account // see Pair; may be nil
}

// AccountFor returns an empty account for an HTTP request. The caller must close it.
func (l *Limiter) AccountFor(r *http.Request) Account { return l.newAccount(l.senderOf(r)) }

// NewAccount is like AccountFor, for a client inside the process. Such a client is not a tenant.
func (l *Limiter) NewAccount(client string) Account {
	from := sender{client, client}
	return Account{limiter: l, sender: from, lease: admission.NewLease(memaccount.Charge{}, l.memory.shares(from))}
}

func (l *Limiter) newAccount(from sender) Account {
	charge := l.cfg.Accounts.NewCharge(from.tenant, memaccount.Requests)
	return Account{limiter: l, sender: from, lease: admission.NewLease(charge, l.memory.shares(from))}
}

// Pair records that a and b belong to the same request, until one of them is closed. Charge then compares
// their sum with the limits of a single request.
func (a *Account) Pair(b *Account) { a.partner, b.partner = b, a }

// Bytes returns the memory that is charged to the account.
func (a *Account) Bytes() int64 { return a.lease.Held() }

// Charge adds n bytes to the account. It returns an errkind.TooLarge error if the request alone
// needs more than one client may hold, so that the client does not retry it. If other requests hold
// the memory, it returns an errkind.Unavailable error that wraps ErrOverBudget.
func (a *Account) Charge(n int64) error {
	l := a.limiter
	total := a.Bytes() + n
	if a.partner != nil {
		total += a.partner.Bytes()
	}
	if total > l.cfg.MaxBytes/2 {
		return errkind.New(errkind.TooLarge, "request too large: it needs %d bytes of memory, and one client may use "+
			"half of server.max_inflight_bytes, which is %d; the operator can raise this limit", total, l.cfg.MaxBytes)
	}

	switch err := a.lease.Try(n); {
	case err == nil:
		return nil
	case errors.Is(err, admission.ErrFull):
		return l.reject(reasonMemory, a.sender, fmt.Errorf(
			"%w: in bytes, %s; server.max_inflight_bytes is %d; %s; the operator can raise this limit",
			ErrOverBudget, l.memory.usage(a.sender), l.cfg.MaxBytes, sharesText))
	case total > l.cfg.Accounts.Limit(a.sender.tenant):
		return errkind.New(errkind.TooLarge, "request too large: it needs %d bytes of memory, and "+
			"max_memory_bytes is %d; the operator can raise this limit", total, l.cfg.Accounts.Limit(a.sender.tenant))
	default:
		return l.reject(reasonMemory, a.sender, fmt.Errorf("%w: %w", ErrOverBudget, err))
	}
}

// HasHeadroom reports whether the account's client and tenant use at most a quarter of each limit, and
// all clients use at most half of each limit. A request that would wait for a long time should fail
// instead if there is no headroom, so that waiting requests do not displace working ones.
func (a *Account) HasHeadroom() bool {
	l := a.limiter
	fits := func(u usage, limit int64) bool { return max(2*u.client, 2*u.tenant, u.total) <= limit/2 }
	return fits(l.memory.usage(a.sender), l.cfg.MaxBytes) && fits(l.requests.usage(a.sender), int64(l.cfg.MaxRequests))
}

// Close releases the account's memory. The result of ReadBody must not be used afterwards. Closing
// the zero Account has no effect.
func (a *Account) Close() {
	if a.partner != nil {
		a.partner.partner, a.partner = nil, nil
	}
	a.recycleBuffer()
	a.lease.Release()
}

// ReadBody reads the body of r and charges its memory as it arrives. It must be called at most
// once. The result is valid until Close.
//
// ReadBody returns the errors of Charge, and an errkind.TooLarge error that wraps a
// *BodyTooLargeError if the body exceeds limit. A slow or lost connection causes an
// errkind.Unavailable error, so that remote-write clients retry.
func (a *Account) ReadBody(w http.ResponseWriter, r *http.Request, limit int64) ([]byte, error) {
	return a.readBody(w, r, limit, 1)
}

// readBody implements ReadBody. It charges cost bytes for each byte of the buffer.
func (a *Account) readBody(w http.ResponseWriter, r *http.Request, limit, cost int64) ([]byte, error) {
	if r.ContentLength > limit {
		return nil, errkind.Wrap(errkind.TooLarge, &BodyTooLargeError{r.ContentLength, limit})
	}
	expected := limit
	if r.ContentLength > 0 {
		expected = r.ContentLength
	}

	// Setting a deadline fails only for the response recorders of tests.
	conn, end := http.NewResponseController(w), time.Now().Add(bodyTimeout)
	var body []byte
	for {
		if len(body) == cap(body) {
			var err error
			if body, err = a.grow(body, expected, cost); err != nil {
				return nil, err
			}
		}

		_ = conn.SetReadDeadline(time.Now().Add(min(BodyIdleTimeout, time.Until(end))))
		n, err := r.Body.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		switch {
		case int64(len(body)) > limit:
			return nil, errkind.Wrap(errkind.TooLarge, &BodyTooLargeError{int64(len(body)), limit})
		case errors.Is(err, io.EOF):
			// The server now reads the connection to detect a disconnect. If that read timed out,
			// it would cancel the request.
			_ = conn.SetReadDeadline(time.Time{})
			return body, nil
		case err != nil:
			return nil, a.readError(r, err)
		}
	}
}

// grow moves a body from its full buffer to a buffer of twice the size, and charges the difference.
// A buffer that is too large to be reused has room for only one byte more than the expected size.
// That byte is needed to read the end of the body.
func (a *Account) grow(body []byte, expected, cost int64) ([]byte, error) {
	size := max(firstBufferBytes, 2*len(body))
	if sizeClass(size) >= pooledSizes && expected >= int64(len(body)) {
		size = int(min(int64(size), expected+1))
	}
	if err := a.Charge(int64(size-len(body)) * cost); err != nil {
		return nil, err
	}

	next := a.limiter.newBuffer(size)
	body = append((*next)[:0], body...)
	a.recycleBuffer()
	a.buffer = next
	return body, nil
}

// sizeClass returns the number of doublings after which the first buffer holds size bytes.
func sizeClass(size int) int { return bits.Len(uint(size-1) / firstBufferBytes) }

// newBuffer returns a buffer with a capacity of size bytes.
func (l *Limiter) newBuffer(size int) *[]byte {
	if class := sizeClass(size); class < pooledSizes {
		if b, ok := l.buffers[class].Get().(*[]byte); ok {
			return b
		}
	}
	return new(make([]byte, size))
}

func (a *Account) recycleBuffer() {
	if a.buffer == nil {
		return
	}
	if class := sizeClass(cap(*a.buffer)); class < pooledSizes {
		a.limiter.buffers[class].Put(a.buffer)
	}
	a.buffer = nil
}

// readError classifies an error from reading the body of r.
func (a *Account) readError(r *http.Request, err error) error {
	var netErr net.Error
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded): // A timeout also cancels the context, so it comes first.
		return a.limiter.reject(reasonBodyTimeout, a.sender, fmt.Errorf("read request body: the client sent nothing "+
			"for %s or did not finish within %s: %w", BodyIdleTimeout, bodyTimeout, err))
	case r.Context().Err() != nil:
		return errkind.New(errkind.Canceled, "read request body: %w", err)
	case errors.Is(err, io.ErrUnexpectedEOF), errors.As(err, &netErr):
		return errkind.New(errkind.Unavailable, "read request body: %w", err)
	default:
		return errkind.New(errkind.Invalid, "read request body: %w", err)
	}
}
