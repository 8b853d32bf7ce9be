package identity

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// ErrNewerFormat indicates that a newer release has used the bucket, which may therefore hold
// data that this build cannot read. The rejected operation had no effect.
var ErrNewerFormat = errors.New("bucket format is too new")

// FormatLevel returns the format level of the bucket as of the last check. The result is 1 until a check
// has found the level.
func (g *Guard) FormatLevel() int { return max(1, int(g.level.Load())) }

// SupportedLevel returns the format level of this build.
func (g *Guard) SupportedLevel() int { return g.cfg.FormatLevel }

// checkLevel returns an error that wraps ErrNewerFormat if level is above supported.
func checkLevel(level, supported int) error {
	if level <= supported {
		return nil
	}
	return errkind.New(errkind.Unavailable, "%w: the bucket has format level %d, but this release of "+
		"Duramen supports only level %d; run a newer release, or restore a backup from before the upgrade",
		ErrNewerFormat, level, supported)
}

// CheckLevel returns an error that wraps ErrNewerFormat if bkt has a level above the supported
// level. It is for tools that use a bucket without a Guard.
func CheckLevel(ctx context.Context, bkt bucket.Bucket, supported int) error {
	o, err := find(ctx, bkt)
	if err != nil {
		return err
	}
	return checkLevel(o.FormatLevel, supported)
}

// RaiseLevel irreversibly raises the format level of the bucket to SupportedLevel, which locks out earlier
// releases. The caller must have verified that the bucket belongs to this installation.
func (g *Guard) RaiseLevel(ctx context.Context) error {
	level := g.cfg.FormatLevel
	if g.FormatLevel() >= level {
		return nil
	}
	if err := g.Verify(ctx); err != nil {
		return err
	}
	if err := raiseLevel(ctx, g.inner, level); err != nil {
		return fmt.Errorf("raise the format level to %d: %w", level, err)
	}
	g.level.Store(int64(level))
	g.log.Info("format level of the bucket raised", "format_level", level)
	return nil
}

// raiseLevel stores level in the identity object, unless that has the same or a higher level.
//
// The put needs no condition. Concurrent writers store the same level, because all members of a
// cluster have the same level.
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
