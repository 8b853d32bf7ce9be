package bucket

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
)

// errRulesDiverged means that a copy would overwrite rules that exist only in the destination.
const errRulesDiverged contentError = "the destination has rules that were not copied from the source; check the " +
	"order of -from and -to, or use -replace-diverged"

// copyRules copies the tenant's rule groups. Each bucket has its own version numbers for them.
func (c *copier) copyRules(ctx context.Context, tenantID string, p *plan) error {
	from, err := newRuleStore(c.src).Get(ctx, tenantID)
	if err != nil || from.Version == 0 {
		return markUnreadable(err)
	}
	p.otherObjects++
	store := newRuleStore(c.dst)
	to, err := store.Get(ctx, tenantID)
	if errkind.Of(err) == errkind.Corrupt {
		to, err = c.dropCorruptRules(ctx, tenantID, err)
		p.healedRules = err == nil && !c.o.dryRun
	}
	if err != nil {
		return fmt.Errorf("destination: %w", markUnreadable(err))
	}

	equal := slices.EqualFunc(from.Groups, to.Groups, func(a, b rulestore.Group) bool {
		a.ChangedAt = b.ChangedAt
		return reflect.DeepEqual(a, b)
	})
	copied := to.Version <= c.record.RulesVersion
	switch {
	case !equal && !copied && !c.o.replaceDiverged:
		return errRulesDiverged
	case c.o.dryRun:
		return nil
	case equal:
		c.record.RulesVersion = to.Version
		return c.saveRecord(ctx, tenantID)
	}

	c.record.RulesVersion = to.Version + 1
	if err := c.saveRecord(ctx, tenantID); err != nil {
		return err
	}
	_, err = store.Update(ctx, tenantID, func([]rulestore.Group) ([]rulestore.Group, error) { return from.Groups, nil })
	if err == nil {
		_, err = newRuleStore(c.dst).Get(ctx, tenantID) // A new store reads the object back.
	}
	return markUnreadable(err)
}

// dropCorruptRules deletes the newest versions of the destination's rules until one is readable, and returns it.
// readErr is the error of the newest version. A version that no copy wrote needs -replace-diverged.
func (c *copier) dropCorruptRules(ctx context.Context, tenantID string, readErr error) (*rulestore.Set, error) {
	prefix := rulestore.Prefix + tenantID + "/"
	list, err := versions.List(ctx, c.dst, prefix)
	if err != nil {
		return nil, err
	}
	for _, v := range slices.Backward(list) {
		if v.Number > c.record.RulesVersion && !c.o.replaceDiverged {
			return nil, fmt.Errorf("%w: %w", readErr, errRulesDiverged)
		}
		if c.o.dryRun {
			return &rulestore.Set{}, nil
		}
		if err := c.dst.Delete(ctx, versions.Key(prefix, v.Number)); err != nil {
			return nil, err
		}
		if set, err := newRuleStore(c.dst).Get(ctx, tenantID); errkind.Of(err) != errkind.Corrupt {
			return set, err
		}
	}
	return nil, readErr
}

func newRuleStore(b bucket.Bucket) *rulestore.Store {
	return rulestore.New(b, tenant.StaticLimits(tenant.Values{}), nil, time.Now, slog.New(slog.DiscardHandler), nil)
}
