// Package state holds all that the built-in Alertmanager knows about one tenant: the configuration,
// alerts, silences, the notification log and the delivery history.
//
// Each of these items is an immutable record. Of two versions of a record, the newer one wins.
// Store.Merge is the entry point. The same merge serves other
// replicas, the bucket and the local disk.
package state

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

const (
	// Version is the format version of a stored State.
	Version = 1

	// recordBytes and pairBytes are the memory of a record and of a label, without their texts.
	recordBytes, pairBytes = 400, 70
	// FingerprintBytes is the encoded size of an alert in an Entry.
	FingerprintBytes = 21
)

// State is a set of records, in the form in which it is stored and sent.
type State struct {
	Version int `json:"version"`
	// DeletedAt is the end of the last tenant deletion that this copy reflects, in Unix milliseconds.
	DeletedAt int64 `json:"deletedAt,omitempty"`
	// Complete is true if this copy includes the content of the bucket, as of some time.
	Complete bool `json:"complete,omitempty"`
	// SavedAt is set in a stored copy.
	SavedAt time.Time `json:"savedAt,omitzero"`

	Config   *Config                      `json:"config,omitempty"`
	Alerts   map[model.Fingerprint]*Alert `json:"alerts,omitempty"`
	Silences map[string]*Silence          `json:"silences,omitempty"`
	Log      map[string]*Entry            `json:"log,omitempty"`
	// History holds the last failed attempt under the key of its log entry, and successful deliveries
	// under unique keys.
	History map[string]*Delivery `json:"history,omitempty"`
}

// FormatVersion implements objectset.Object.
func (s State) FormatVersion() int { return s.Version }

// CheckEncoding returns an error if s could not be stored and read again. One such record would make a whole
// state unreadable.
func (s State) CheckEncoding() error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, &State{})
}

// Config is a tenant's configuration. An empty Text marks a deleted configuration.
type Config struct {
	amconfig.Definition

	// Private is true if the configuration came from the server's own machine, and may therefore have
	// receivers at private addresses.
	Private   bool      `json:"private,omitempty"`
	UpdatedAt time.Time `json:"updatedAt"`
	// Since is the time before which ended alerts cause no late notification, so that a new receiver does not
	// get them.
	Since time.Time `json:"since"`
}

// Exists reports whether c is neither nil nor deleted.
func (c *Config) Exists() bool { return c != nil && c.Text != "" }

// Bytes estimates the size of the record, in memory or as JSON.
func (c *Config) Bytes() int64 {
	n := recordBytes + rulememory.JSONBytes(c.Text)
	for name, text := range c.Templates {
		n += pairBytes + rulememory.JSONBytes(name, text)
	}
	return n
}

func (c *Config) updated() time.Time { return c.UpdatedAt }

// Entry records the last notification of one group to one integration.
type Entry struct {
	// Tick is when the notification was due. Later notifications follow at multiples of group_interval.
	Tick   time.Time `json:"tick"`
	SentAt time.Time `json:"sentAt"`
	// Firing and Resolved are sorted.
	Firing   []model.Fingerprint `json:"firing,omitempty"`
	Resolved []model.Fingerprint `json:"resolved,omitempty"`
	// ReceiverData belongs to the integration. For example, it identifies a Slack thread.
	ReceiverData []byte `json:"receiverData,omitempty"`
}

// Lists reports whether the notification reported the alert as firing.
func (e *Entry) Lists(fp model.Fingerprint) bool {
	_, found := slices.BinarySearch(e.Firing, fp)
	return found
}

// Bytes estimates the size of the record, in memory or as JSON.
func (e *Entry) Bytes() int64 {
	return int64(recordBytes + FingerprintBytes*(len(e.Firing)+len(e.Resolved)) + 2*len(e.ReceiverData))
}

func (e *Entry) updated() time.Time { return e.SentAt }

// Delivery is one row of the delivery history. It describes the latest attempt.
type Delivery struct {
	At          time.Time      `json:"at"`
	Receiver    string         `json:"receiver"`
	Integration string         `json:"integration"`
	Group       model.LabelSet `json:"group"`
	Reason      string         `json:"reason"`
	Firing      int            `json:"firing"`
	Resolved    int            `json:"resolved"`
	Attempts    int            `json:"attempts"`
	Member      string         `json:"member,omitempty"`
	Error       string         `json:"error,omitempty"`
	Warning     string         `json:"warning,omitempty"`
}

// Bytes estimates the size of the record, in memory or as JSON.
func (d *Delivery) Bytes() int64 {
	return recordBytes + LabelBytes(d.Group) + rulememory.JSONBytes(d.Receiver, d.Error, d.Warning)
}

func (d *Delivery) updated() time.Time { return d.At }

// LabelBytes estimates the size of a label set, in memory or as JSON.
func LabelBytes(lset model.LabelSet) (n int64) {
	for name, value := range lset {
		n += rulememory.JSONBytes(string(name), string(value))
	}
	return n + pairBytes*int64(max(len(lset), 5)) // A small map has room for 8 pairs.
}

// After returns now, or an instant just after previous if that is later. An edit that has this timestamp
// replaces its predecessor, even if the clocks of two replicas differ. The instant is random, so that
// concurrent edits do not tie.
func After(previous, now time.Time) time.Time {
	return timecmp.Later(now, previous.Add(1+rand.N(100*time.Microsecond)))
}
