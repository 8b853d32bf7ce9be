package alertmanager

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// minChangeCost is the least CPU time that a change is charged. It bounds the rate of bucket requests.
const minChangeCost = 10 * time.Millisecond

// ErrConfigChanged means that the configuration does not have the expected version.
var ErrConfigChanged = errors.New("the configuration has changed since it was read; load it again")

// Definition returns the tenant's own configuration, which may be empty, and its version.
func (t *Tenant) Definition() (d amconfig.Definition, version string, _ error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.store.Config(); c != nil {
		return c.Definition, t.configVersion(), nil
	}
	return d, t.configVersion(), t.storage.checkLoaded()
}

func (t *Tenant) configVersion() string {
	if c := t.store.Config(); c != nil {
		return strconv.FormatInt(c.UpdatedAt.UnixNano(), 36)
	}
	return "0"
}

// Config returns the configuration that is in force.
func (t *Tenant) Config() *amconfig.Config {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sender.planner().Config()
}

const lostPrivateWarning = "this edit is not from the server's own machine and user, so receivers at private " +
	"addresses now need ruler.receiver_allowed_networks"

// SetDefinition validates and stores a configuration. A nil d deletes it. See state.Config for private. If
// ifMatch is not nil, it must contain the current version, or "*" if there is a configuration. Otherwise, the error
// is ErrConfigChanged. A warning reports that the change is not in the bucket yet, or that a setting is ignored.
func (t *Tenant) SetDefinition(
	ctx context.Context, d *amconfig.Definition, private bool, ifMatch []string,
) (warning string, _ error) {
	record := &state.Config{Private: private}
	validate := func() error {
		if d == nil {
			return nil
		}
		record.Definition = *d
		charge := t.NewCharge(memaccount.Notifications) // Each load parses the configuration under this use.
		defer charge.Release()
		config, err := amconfig.Parse(*d, func(n int64) error {
			if n <= guaranteedWorkBytes {
				charge.Force(n)
			}
			return charge.ResizeOrReject(n)
		})
		if err == nil {
			warning = config.Warning
		}
		return err
	}
	unsaved, err := t.commit(ctx, validate, func(now time.Time) (change state.State, _ error) {
		old, growth := t.store.Config(), record.Bytes()
		if ifMatch != nil {
			if err := t.storage.checkLoaded(); err != nil && old == nil {
				return change, err
			}
			if !slices.Contains(ifMatch, t.configVersion()) && !(old.Exists() && slices.Contains(ifMatch, "*")) {
				return change, ErrConfigChanged
			}
		}
		if d != nil && old.Exists() && old.Private && !private && t.m.opts.LocalOnly {
			warning = strings.Trim(warning+"; "+lostPrivateWarning, "; ")
		}
		record.UpdatedAt, record.Since = now, now
		if old.Exists() && t.hasUndelivered(now) { // The edit may repair the receiver.
			record.Since = old.Since
		}
		if old != nil {
			record.UpdatedAt = state.After(old.UpdatedAt, now)
			growth -= old.Bytes()
		} else if d == nil && t.store.Complete() {
			return change, nil
		}
		return state.State{Config: record}, t.reserveSetting(growth)
	})
	return strings.Trim(unsaved+"; "+warning, "; "), err
}

// hasUndelivered reports whether a notification is due or has failed recently. The caller must hold t.mu.
func (t *Tenant) hasUndelivered(now time.Time) bool {
	for _, d := range t.store.History.All() {
		if d.Error != "" && now.Sub(d.At) <= maxRetryAfter {
			return true
		}
	}
	return t.sender.active != nil && len(t.sender.active.attempts) > 0
}

// reserveSetting reserves the growth of the configuration or the silences. Alerts can fill the account, and the
// tenant must still be able to silence or reroute them. The settings may therefore always grow to a fraction of the
// memory that the alerts were granted. The caller must hold t.mu.
func (t *Tenant) reserveSetting(growth int64) error {
	alerts, settings := t.store.Alerts.Bytes(), t.store.Silences.Bytes()+growth
	if a := t.sender.active; a != nil && a.planner != nil {
		alerts += a.planner.Bytes()
	}
	if c := t.store.Config(); c != nil {
		settings += c.Bytes()
	}
	if settings <= alerts/16 {
		return nil
	}
	return t.memory.Grow(growth)
}

// commit applies and stores a change of the configuration or the silences. It calls validate, and then edit while
// it holds t.mu. It succeeds if the bucket, another replica or the disk has the change.
func (t *Tenant) commit(
	ctx context.Context, validate func() error, edit func(now time.Time) (state.State, error),
) (warning string, _ error) {
	if err := t.Compute(ctx, Changes, validate); err != nil {
		return "", err
	}
	t.replicator.sync(ctx)
	t.storage.refreshFromBucket(ctx) // The read also finds a deletion that has just begun.
	if err := errors.Join(ctx.Err(), t.checkNotDeleting()); err != nil {
		return "", err
	}

	err := t.Compute(ctx, Changes, func() error {
		t.mu.Lock()
		defer t.mu.Unlock()
		change, err := edit(state.After(time.UnixMilli(t.store.DeletedAt()+1).UTC(), t.m.now()))
		err = cmp.Or(err, errkind.Wrap(errkind.Invalid, change.CheckEncoding()))
		t.memory.Force(t.store.Bytes()) // edit has reserved the growth.
		if err == nil {
			t.accept(change)
			t.lanes[Changes].spend(max(minChangeCost, t.storage.saveCost()))
		}
		return err
	})
	if err != nil {
		return "", err
	}
	return t.storeNow(ctx)
}

// storeNow updates all copies at the same time.
func (t *Tenant) storeNow(ctx context.Context) (warning string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	var others syncResult
	var bucketErr error
	var calls sync.WaitGroup
	calls.Go(func() { others = t.replicator.sync(ctx) })
	calls.Go(func() { bucketErr = t.storage.saveToBucket(ctx) })
	diskErr := t.storage.accessFile(ctx, t.storage.writeFile)
	calls.Wait()

	const retried = "the change is in force, but is not in the bucket yet; until then it is stored "
	switch {
	case bucketErr == nil:
		return "", nil
	case errors.Is(bucketErr, objectset.ErrTenantDeleted):
		return "", errkind.Wrap(errkind.Gone, bucketErr)
	case others.responses > 0:
		return retried + "on several rulers", nil
	case diskErr == nil:
		return retried + "on the disk of one ruler", nil
	}
	return "", errkind.New(errkind.Unavailable,
		"the change is in force, but a restart would lose it, because neither the bucket nor the disk is writable")
}
