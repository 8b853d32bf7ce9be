package hapair

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/duramendb/duramen/internal/fsutil"
)

// store keeps the state of a Voter across restarts. A write is durable when it returns.
type store interface {
	load() (savedState, error)
	saveTenure(t tenure) error
	saveTenant(id string, r tenantRecord) error
	// appendPairs adds or replaces the pairs of r in a tenant's record. The previous write for the tenant
	// must have succeeded in this process.
	appendPairs(id string, r tenantRecord) error
	removeTenant(id string) error
}

// savedState is the content of a store.
type savedState struct {
	tenure  tenure
	tenants map[string]tenantRecord
	// incomplete is true if a part of the state was lost.
	incomplete bool
}

const (
	tenureFile = "tenure.json"
	// tenantPrefix starts the name of a tenant's file. The tenant ID follows.
	tenantPrefix = "tenant-"
)

// dirStore is a store with one JSON file for the tenure and one per tenant. Each line of a tenant's
// file is a tenantRecord, whose pairs replace the same pairs of earlier lines.
type dirStore struct {
	dir string
	log *slog.Logger
}

func (s dirStore) load() (savedState, error) {
	saved := savedState{tenure: tenure{Floor: noFloor}, tenants: map[string]tenantRecord{}}
	if err := os.MkdirAll(s.dir, 0o777); err != nil {
		return saved, err
	}
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return saved, err
	}

	for _, e := range entries {
		name := filepath.Join(s.dir, e.Name())
		if id, ok := strings.CutPrefix(e.Name(), tenantPrefix); ok {
			var r tenantRecord
			if r, err = readTenant(name); err != nil || r.Pairs == nil {
				r = tenantRecord{Pairs: map[string]history{}, Floor: noFloor} // Voter.sweep removes the file.
			}
			saved.tenants[id] = r
		} else if e.Name() == tenureFile {
			err = fsutil.ReadJSON(name, &saved.tenure)
		}

		if errors.Is(err, fsutil.ErrCorrupt) {
			s.log.Error("corrupt HA lease file ignored", "err", err)
			saved.incomplete, err = true, nil
		}
		if err != nil {
			return saved, err
		}
	}
	return saved, nil
}

func readTenant(name string) (r tenantRecord, err error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return r, err
	}
	first, rest, _ := bytes.Cut(data, []byte("\n"))
	err = json.Unmarshal(first, &r)
	for line := range bytes.Lines(rest) {
		r.fragmented = true
		// A line without its end comes from an interrupted append, whose term was never granted.
		if err == nil && bytes.HasSuffix(line, []byte("\n")) {
			err = json.Unmarshal(line, &r)
		}
	}
	if err != nil {
		return r, fmt.Errorf("%w: %s: %w", fsutil.ErrCorrupt, name, err)
	}
	return r, nil
}

func (s dirStore) saveTenure(t tenure) error {
	return fsutil.WriteJSON(filepath.Join(s.dir, tenureFile), t)
}

func (s dirStore) saveTenant(id string, r tenantRecord) error {
	return fsutil.WriteJSON(filepath.Join(s.dir, tenantPrefix+id), r)
}

func (s dirStore) appendPairs(id string, r tenantRecord) (err error) {
	f, err := os.OpenFile(filepath.Join(s.dir, tenantPrefix+id), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	before, err := f.Stat()
	if err != nil {
		return err
	}

	if err = json.NewEncoder(f).Encode(r); err == nil {
		err = f.Sync()
	}
	if err != nil { // The term is not granted, so it must not appear after a restart.
		return errors.Join(err, f.Truncate(before.Size()))
	}
	return nil
}

func (s dirStore) removeTenant(id string) error {
	return fsutil.Remove(filepath.Join(s.dir, tenantPrefix+id))
}
