package auth

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
)

// saveInterval is the longest time for which a repeated use stays unsaved. A first use is saved within a minute.
const saveInterval = 10 * time.Minute

// UseFile keeps the used tokens of a Guard on disk. After a restart, the Guard then still knows their last
// use, and can attribute the requests with a removed token.
type UseFile struct {
	guard *Guard
	path  string
	since atomic.Int64

	savedTokens int
	savedAt     time.Time
}

type storedUses struct {
	Since  int64       `json:"since"`
	Tokens []storedUse `json:"tokens"`
}

type storedUse struct {
	Hash       []byte          `json:"hash"`
	Credential string          `json:"credential"`
	Tenants    tenant.Patterns `json:"tenants"`
	NoWrite    bool            `json:"no_write,omitempty"`
	LastUse    int64           `json:"last_use"`
}

// NewUseFile returns a UseFile that owns the directory dir.
func NewUseFile(g *Guard, dir string) *UseFile {
	f := &UseFile{guard: g, path: filepath.Join(dir, "uses.json")}
	f.since.Store(g.opts.Now().Unix())
	return f
}

// Since returns the start of the records in Unix seconds. Earlier uses are unknown.
func (f *UseFile) Since() int64 { return f.since.Load() }

// Run loads the file, and saves it until ctx is done. The credentials must have been loaded.
func (f *UseFile) Run(ctx context.Context) error {
	if err := f.load(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.guard.log.Warn("earlier uses of tokens are unknown", "file", f.path, "err", err)
	}
	save := func() {
		if err := f.save(); err != nil { // The health checks of the disk raise the alert.
			f.guard.log.Warn("last uses of tokens not saved", "err", err)
		}
	}
	for range service.Ticks(ctx, service.Schedule{Interval: time.Minute}) {
		save()
	}
	f.savedAt = time.Time{}
	save()
	return ctx.Err()
}

func (f *UseFile) load() error {
	data, err := os.ReadFile(f.path)
	if err != nil {
		return err
	}
	var stored storedUses
	if err := json.Unmarshal(data, &stored); err != nil {
		return err
	}
	uses := make([]TokenUse, len(stored.Tokens))
	for i, s := range stored.Tokens {
		uses[i] = TokenUse{Credential: &Credential{Name: s.Credential, Tenants: s.Tenants}, LastUse: s.LastUse}
		copy(uses[i].Hash[:], s.Hash)
		if !s.NoWrite {
			uses[i].Credential.May = Write
		}
	}
	f.guard.RestoreTokens(uses)
	f.since.Store(stored.Since)
	return nil
}

func (f *UseFile) save() error {
	stored := storedUses{Since: f.Since()}
	uses := f.guard.RemovedTokens()
	for u := range f.guard.Tokens() {
		if u.LastUse != 0 {
			uses = append(uses, u)
		}
	}
	if len(uses) == f.savedTokens && time.Since(f.savedAt) < saveInterval {
		return nil
	}
	for _, u := range uses {
		c := u.Credential
		stored.Tokens = append(stored.Tokens,
			storedUse{slices.Clone(u.Hash[:]), c.Name, c.Tenants, !c.May.Has(Write), u.LastUse})
	}

	data, err := json.Marshal(stored)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(f.path), 0o700)
	}
	if err == nil {
		err = fsutil.WriteFile(f.path, data)
	}
	if err != nil {
		return fmt.Errorf("save the last uses of tokens: %w", err)
	}
	f.savedTokens, f.savedAt = len(uses), time.Now()
	return nil
}
