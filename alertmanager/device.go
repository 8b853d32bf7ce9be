package alertmanager

import "context"

// device serializes the operations on a disk or a bucket. A system call on a dead disk ignores its context, so
// an operation runs in its own goroutine. At most one such goroutine can be stuck.
type device chan struct{}

func newDevice() device { return make(device, 1) }

// access runs an operation on a device, and waits until it returns or ctx is done.
func access[T any](ctx context.Context, d device, operation func() (T, error)) (zero T, _ error) {
	if err := ctx.Err(); err != nil {
		return zero, err
	}
	select {
	case d <- struct{}{}:
	case <-ctx.Done():
		return zero, ctx.Err()
	}

	var result T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = operation()
		<-d
		done <- err
	}()
	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return zero, ctx.Err()
	}
}

// do is like access, for an operation without a result.
func (d device) do(ctx context.Context, operation func() error) error {
	_, err := access(ctx, d, func() (struct{}, error) { return struct{}{}, operation() })
	return err
}

func (d device) busy() bool { return len(d) > 0 }

// await waits until the current operation has returned, or ctx is done.
func (d device) await(ctx context.Context) {
	select {
	case d <- struct{}{}:
		<-d
	case <-ctx.Done():
	}
}
