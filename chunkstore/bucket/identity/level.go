package identity

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// ErrNewerFormat indicates that a newer release has finalized the bucket, which may therefore hold
// data that this build cannot read. The rejected operation had no effect.
var ErrNewerFormat = errors.New("bucket format is too new")

// FormatLevel returns the finalized format level of the bucket as of the last check. Writers must
// not use a format of a higher level. The result is 1 until a check has found the level.
func (g *Guard) FormatLevel() int { return max(1, int(g.level.Load())) }

// acceptLevel records the format level that a check has found. It returns an error if this build
// does not support that level.
func (g *Guard) acceptLevel(level int) error {
	changed := g.level.Swap(int64(level)) != int64(level)
	if changed && level < g.cfg.FormatLevel {
		g.log.Info("upgrade is not finalized, writing the formats of the previous release; run duramenctl upgrade "+
			"finalize if no rollback is needed", "finalized_level", level, "supported_level", g.cfg.FormatLevel)
	}
	return checkLevel(level, g.cfg.FormatLevel)
}

// checkLevel returns an error that wraps ErrNewerFormat if level is above supported.
func checkLevel(level, supported int) error {
	if level <= supported {
		return nil
	}
	return errkind.New(errkind.Unavailable, "%w: the bucket is finalized at format level %d, but this release of "+
		"Duramen supports only level %d; run a newer release, because a finalized upgrade cannot be rolled back",
		ErrNewerFormat, level, supported)
}

// FindLevel returns the finalized format level of bkt. It is for tools that use a bucket without a Guard.
func FindLevel(ctx context.Context, bkt bucket.Bucket) (int, error) {
	o, err := find(ctx, bkt)
	return max(1, o.FormatLevel), err
}

// CheckLevel returns an error that wraps ErrNewerFormat if bkt is finalized above the supported
// level. It is for tools that use a bucket without a Guard.
func CheckLevel(ctx context.Context, bkt bucket.Bucket, supported int) error {
	o, err := find(ctx, bkt)
	if err != nil {
		return err
	}
	return checkLevel(o.FormatLevel, supported)
}

// Finalize irreversibly raises the format level of the bucket. The caller must
// have verified that all users of the bucket support that level.
func (g *Guard) Finalize(ctx context.Context, level int) error {
	if err := g.Verify(ctx); err != nil {
		return err
	}
	if err := raiseLevel(ctx, g.inner, level); err != nil {
		return fmt.Errorf("finalize format level %d: %w", level, err)
	}
	g.log.Info("upgrade finalized", "format_level", level)
	return g.Verify(ctx)
}

// raiseLevel stores level in the identity object, unless that has the same or a higher level.
//
// The put needs no condition. Concurrent writers store the same level, because a level is finalized
// only after all members that support less have been replaced.
func raiseLevel(ctx context.Context, bkt bucket.Bucket, level int) error {
	o, err := find(ctx, bkt)
	if err != nil || o.FormatLevel >= level {
		return err
	}
	if o.ID == "" {
		return errkind.New(errkind.Unavailable, "the bucket has no object %s yet", Key)
	}
	o.FormatLevel = level
	data := encode(o)
	return bkt.Put(ctx, Key, bytes.NewReader(data), int64(len(data)))
}
