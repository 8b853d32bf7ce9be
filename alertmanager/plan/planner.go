// Package plan decides which notifications are due. The decision is a function of a tenant's
// configuration, its state and the time. A restart, a reload or another replica therefore arrives at the
// same notifications, and resets no timer.
//
// A group holds the alerts that have the same route and group labels. A stream is the sequence of
// notifications of one group to one integration. A tick is a time at which a stream is examined: first
// after group_wait, and then at each group_interval.
//
// Planner is the entry point. It caches the results of all matchers, and examines a stream only at a tick
// or after a change. It starts no goroutine and reads no clock.
package plan

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/alertmanager/dispatch"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/state"
)

// These constants estimate memory in bytes. A stream includes its log entry and its delivery attempt.
const (
	routeBytes, alertBytes, groupBytes, streamBytes = 100, 200, 400, 600

	linkBytes = 64 // a reference between an alert and a group, a silence or an inhibition rule
)

// Planner indexes the state of one tenant under one configuration. It is not safe for concurrent use.
type Planner struct {
	config  *amconfig.Config
	store   *state.Store
	reserve func(bytes int64) error
	bytes   int64

	routeKeys map[*dispatch.Route]string
	alerts    map[model.Fingerprint]*indexedAlert
	groups    map[groupID]*group
	streams   map[string]*Stream
	sources   map[sourceID]map[*indexedAlert]struct{}
	silences  map[string]*indexedSilence
	// silenceCount is the number of the newest silence.
	silenceCount int

	pendingSilences map[string]struct{}
	pending, denied map[model.Fingerprint]struct{}
	deniedErr       error
}

// indexedAlert holds the results of all matchers for one alert.
type indexedAlert struct {
	fp     model.Fingerprint
	bytes  int64
	groups []*group
	inhibitions

	silences     []*indexedSilence
	silenceCount int // number of the last silence that was matched against the alert
}

type groupID struct {
	route  *dispatch.Route
	labels model.Fingerprint
}

type group struct {
	id      groupID
	labels  model.LabelSet
	bytes   int64
	alerts  map[*indexedAlert]struct{}
	streams []*Stream
}

// New returns a Planner whose index is still empty. The caller must pass each later change of store to Apply.
// The Planner calls reserve with its total memory before it grows.
func New(config *amconfig.Config, store *state.Store, reserve func(bytes int64) error) *Planner {
	p := &Planner{
		config: config, store: store, reserve: reserve,
		routeKeys:       routeKeys(config),
		alerts:          map[model.Fingerprint]*indexedAlert{},
		groups:          map[groupID]*group{},
		streams:         map[string]*Stream{},
		sources:         map[sourceID]map[*indexedAlert]struct{}{},
		silences:        map[string]*indexedSilence{},
		pendingSilences: map[string]struct{}{},
		pending:         map[model.Fingerprint]struct{}{},
		denied:          map[model.Fingerprint]struct{}{},
	}
	p.bytes = routeBytes * int64(len(p.routeKeys))
	for id := range store.Silences.All() {
		p.pendingSilences[id] = struct{}{}
	}
	for fp := range store.Alerts.All() {
		p.pending[fp] = struct{}{}
	}
	return p
}

// routeKeys returns a key for each route that does not depend on unrelated routes, so that an edit does
// not repeat their notifications.
func routeKeys(config *amconfig.Config) map[*dispatch.Route]string {
	keys, seen := map[*dispatch.Route]string{}, map[string]int{}
	var visit func(route *dispatch.Route, parent string)
	visit = func(route *dispatch.Route, parent string) {
		path := digest(parent, route.Matchers)
		key := digest(path, route.RouteOpts.Receiver)
		keys[route] = digest(key, seen[key]) // Sibling routes can have the same matchers and receiver.
		seen[key]++
		for _, child := range route.Routes {
			visit(child, path)
		}
	}
	visit(config.Root, digest(config.Operator))
	return keys
}

// digest returns a short hash. The keys of the stored log depend on it.
func digest(parts ...any) string {
	sum := sha256.Sum256(fmt.Appendln(nil, parts...))
	return base64.RawURLEncoding.EncodeToString(sum[:15])
}

// Config returns the configuration of the Planner.
func (p *Planner) Config() *amconfig.Config { return p.config }

// Bytes returns the memory of the index.
func (p *Planner) Bytes() int64 { return p.bytes }

// InUse reports whether a log key may belong to a stream.
func (p *Planner) InUse(key string) bool {
	return p.streams[key] != nil || len(p.pending)+len(p.denied) > 0
}

// Settled reports whether no stream of an alert has a notification due.
func (p *Planner) Settled(fp model.Fingerprint) bool {
	if _, pending := p.pending[fp]; pending || p.alerts[fp] == nil {
		return false
	}
	return !slices.ContainsFunc(p.alerts[fp].groups, func(g *group) bool {
		return slices.ContainsFunc(g.streams, func(s *Stream) bool { return s.due || !s.examined })
	})
}

// Err returns an error while alerts are missing from the index because their memory was denied.
func (p *Planner) Err() error {
	if len(p.denied) == 0 {
		return nil
	}
	return fmt.Errorf("%d alerts cannot be routed: %w", len(p.denied), p.deniedErr)
}

// RetryDenied makes the next call of Index try the alerts again that Err reports.
func (p *Planner) RetryDenied() { maps.Copy(p.pending, p.denied) }

// Apply records a change of the store. A new configuration or a reset requires a new Planner instead.
func (p *Planner) Apply(c state.Change) {
	for _, list := range [][]model.Fingerprint{c.Alerts, c.Revived} {
		for _, fp := range list {
			p.pending[fp] = struct{}{}
		}
	}
	for _, id := range c.Silences {
		p.pendingSilences[id] = struct{}{}
	}
	for _, key := range c.Log {
		if s := p.streams[key]; s != nil {
			s.examined = false
		}
	}
}

// Index brings the index up to date, and reports whether it has finished. It returns early if interrupt
// returns true. The methods that read alerts require a finished index.
func (p *Planner) Index(now time.Time, interrupt func() bool) bool {
	if !p.indexSilences(now, interrupt) {
		return false
	}
	for fp := range p.pending {
		delete(p.pending, fp)
		delete(p.denied, fp)
		if err := p.indexAlert(fp); err != nil {
			p.denied[fp], p.deniedErr = struct{}{}, err
		}
		if interrupt() {
			break
		}
	}
	return len(p.pending) == 0
}

func (p *Planner) indexAlert(fp model.Fingerprint) (err error) {
	a, record := p.alerts[fp], p.store.Alerts.Get(fp)
	switch {
	case a == nil && record == nil:
		return nil
	case a == nil:
		if a, err = p.add(fp, record.Labels); err != nil {
			return err
		}
	}

	for _, g := range a.groups {
		for _, s := range g.streams {
			s.examined = false
		}
	}
	if record == nil {
		p.remove(a)
		return nil
	}
	// If the memory is denied, the alert stays in its groups. An unwanted notification is better than a lost one.
	return p.matchSilences(a, record.Labels)
}

func (p *Planner) grow(n int64) error {
	if err := p.reserve(p.bytes + n); err != nil {
		return err
	}
	p.bytes += n
	return nil
}

// add puts a new alert into its groups. It adds nothing if it fails.
func (p *Planner) add(fp model.Fingerprint, lset model.LabelSet) (*indexedAlert, error) {
	a, routes := &indexedAlert{fp: fp, inhibitions: p.inhibitionsOf(lset)}, p.config.Root.Match(lset)
	a.bytes = int64(alertBytes + linkBytes*(prepaidSilences+len(routes)+len(a.targetOf)) + groupBytes*len(a.sourceOf))
	for _, route := range routes {
		a.bytes += state.FingerprintBytes * int64(len(p.config.Integrations[route.RouteOpts.Receiver]))
	}
	if err := p.grow(a.bytes); err != nil {
		return nil, err
	}

	for _, route := range routes {
		g, err := p.groupOf(route, groupLabels(route, lset))
		if err != nil {
			p.remove(a)
			return nil, err
		}
		g.alerts[a] = struct{}{}
		a.groups = append(a.groups, g)
	}
	for _, id := range a.sourceOf {
		if p.sources[id] == nil {
			p.sources[id] = map[*indexedAlert]struct{}{}
		}
		p.sources[id][a] = struct{}{}
	}
	p.alerts[fp] = a
	return a, nil
}

// groupOf returns a group, and creates it if necessary.
func (p *Planner) groupOf(route *dispatch.Route, lset model.LabelSet) (*group, error) {
	id := groupID{route, lset.Fingerprint()}
	if g := p.groups[id]; g != nil {
		return g, nil
	}

	integrations := p.config.Integrations[route.RouteOpts.Receiver]
	g := &group{id: id, labels: lset, alerts: map[*indexedAlert]struct{}{}}
	g.bytes = groupBytes + state.LabelBytes(lset) + streamBytes*int64(len(integrations))
	if err := p.grow(g.bytes); err != nil {
		return nil, err
	}
	for i, in := range integrations {
		key := digest(p.routeKeys[route], id.labels, in.Kind, in.Index)
		p.streams[key] = &Stream{Key: key, Integration: &integrations[i], group: g}
		g.streams = append(g.streams, p.streams[key])
	}
	p.groups[id] = g
	return g, nil
}

func (p *Planner) remove(a *indexedAlert) {
	for _, g := range a.groups {
		delete(g.alerts, a)
		if len(g.alerts) > 0 {
			continue
		}
		for _, s := range g.streams {
			delete(p.streams, s.Key)
		}
		delete(p.groups, g.id)
		p.bytes -= g.bytes
	}
	for _, id := range a.sourceOf {
		delete(p.sources[id], a)
		if len(p.sources[id]) == 0 {
			delete(p.sources, id)
		}
	}
	delete(p.alerts, a.fp)
	p.bytes -= a.bytes + silenceLinkBytes(a.silences)
}

func groupLabels(route *dispatch.Route, lset model.LabelSet) model.LabelSet {
	if route.RouteOpts.GroupByAll {
		return lset
	}
	return subset(lset, route.RouteOpts.GroupBy)
}

func subset(lset model.LabelSet, names map[model.LabelName]struct{}) model.LabelSet {
	result := model.LabelSet{}
	for name, value := range lset {
		if _, ok := names[name]; ok {
			result[name] = value
		}
	}
	return result
}
