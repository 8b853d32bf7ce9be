package bucket

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/identity"
)

// recordPrefix is followed by the tenant ID.
const recordPrefix = "~duramen/copies/"

// record lists the data of one tenant that copies have written to a destination. A later copy may replace this
// data. All other data was written by a server, and may exist nowhere else.
//
// The record is saved before the data, so it stays valid if the copy is interrupted.
type record struct {
	// Source is the identity of the source bucket.
	Source string `json:"source"`
	// SwapIDs identify the manifest versions that can be the newest version in the destination.
	SwapIDs []string `json:"swap_ids,omitempty"`
	// Origins holds the source version of each renumbered manifest, by its swap ID in the destination.
	Origins map[string]origin `json:"origins,omitempty"`
	// RulesVersion is the newest copied version of the rules, in the numbering of the destination.
	RulesVersion uint64 `json:"rules_version,omitempty"`
	// Keys are the mirrored objects, in sorted order.
	Keys []string `json:"keys,omitempty"`

	stored []byte // the content in the destination, or nil
}

// origin identifies a manifest version in the source.
type origin struct {
	Version uint64 `json:"version"`
	SwapID  string `json:"swap_id"`
}

// loadRecord reads the tenant's record from the destination. A malformed record, or the record of another
// source, permits no replacement.
func (c *copier) loadRecord(ctx context.Context, tenantID string) error {
	source, err := identity.Find(ctx, c.src)
	if err != nil {
		return fmt.Errorf("source: %w", err)
	}
	data, err := bucket.ReadConfirmed(ctx, c.dst, recordPrefix+tenantID, maxMirroredBytes)
	if err != nil && !errors.Is(err, bucket.ErrNotFound) {
		return fromDestination(err)
	}
	c.record = record{stored: data}
	if json.Unmarshal(data, &c.record) != nil || c.record.Source != source {
		c.record = record{Source: source, stored: data}
	}
	return nil
}

// saveRecord writes the record if it has changed.
func (c *copier) saveRecord(ctx context.Context, tenantID string) error {
	data, err := json.Marshal(c.record)
	if err != nil || bytes.Equal(data, c.record.stored) {
		return err
	}
	if err := c.putVerified(ctx, recordPrefix+tenantID, data); err != nil {
		return err
	}
	c.record.stored = data
	return nil
}
