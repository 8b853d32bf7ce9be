// Package shop generates the example metrics for the demo. It simulates an incident for two
// tenants: the checkout of a web shop becomes slow, and a game company doubles its number of
// series. Scenario.Requests returns the samples as remote-write requests, which the caller sends.
// Each value is a function of its timestamp, so any time range can be generated independently.
package shop

import (
	_ "embed"
	"fmt"
	"math"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
)

// The IDs of the two simulated tenants.
const (
	Shop  = "shop"
	Games = "games"
)

// Rules is the YAML rule group of the Shop tenant. Some of its alerts fire after the incident
// starts.
//
//go:embed rules.yml
var Rules string

// SlowHandler is the path of the shop's HTTP handler that becomes slow during the incident.
const SlowHandler = "/checkout"

// Scenario defines the timeline of the simulated metrics. Begin is the time of the first samples.
// At IncidentStart, the shop's checkout becomes slow and the game company rolls out an update that
// doubles its series.
type Scenario struct{ Begin, IncidentStart time.Time }

// series is a simulated series that exists from the time since. Its value is a function of the
// seconds since Scenario.Begin.
type series struct {
	labels labels.Labels
	since  time.Time
	value  func(t float64) float64
}

// Requests returns a tenant's samples in [from, to) as uncompressed remote-write 1.0 requests. Each
// series has one sample per interval.
func (d Scenario) Requests(tenant string, from, to time.Time, interval time.Duration) (requests [][]byte, err error) {
	all, metadata := d.shopSeries(), shopMetadata
	if tenant == Games {
		all, metadata = d.gamesSeries(), gamesMetadata
	}

	span := 40 * interval // time range covered by one request
	for from = from.Add(interval - 1).Truncate(interval); from.Before(to); from = from.Add(span) {
		r := prompb.WriteRequest{Metadata: metadata}
		for _, s := range all {
			ts := prompb.TimeSeries{Labels: prompb.FromLabels(s.labels, nil)}
			for at := from; at.Before(to) && at.Before(from.Add(span)); at = at.Add(interval) {
				if !at.Before(s.since) {
					ts.Samples = append(ts.Samples,
						prompb.Sample{Timestamp: at.UnixMilli(), Value: s.value(at.Sub(d.Begin).Seconds())})
				}
			}
			if len(ts.Samples) > 0 {
				r.Timeseries = append(r.Timeseries, ts)
			}
		}
		raw, err := r.Marshal()
		if err != nil {
			return nil, err
		}
		requests = append(requests, raw)
	}
	return requests, nil
}

var shopMetadata = []prompb.MetricMetadata{
	{
		MetricFamilyName: "http_requests_total",
		Type:             prompb.MetricMetadata_COUNTER,
		Help:             "Total number of HTTP requests, by handler and status code.",
	},
	{
		MetricFamilyName: "http_request_duration_seconds",
		Type:             prompb.MetricMetadata_HISTOGRAM,
		Help:             "Duration of HTTP requests in seconds.",
	},
	{MetricFamilyName: "orders_total", Type: prompb.MetricMetadata_COUNTER, Help: "Total number of paid orders."},
	{MetricFamilyName: "carts", Type: prompb.MetricMetadata_GAUGE, Help: "Number of non-empty shopping carts."},
	{
		MetricFamilyName: "database_connections",
		Type:             prompb.MetricMetadata_GAUGE,
		Help:             "Number of database connections in use. The pool size is 20.",
	},
	{MetricFamilyName: "emails_sent_total", Type: prompb.MetricMetadata_COUNTER, Help: "Total number of emails sent."},
	{
		MetricFamilyName: "process_resident_memory_bytes",
		Type:             prompb.MetricMetadata_GAUGE,
		Help:             "Resident memory of the process in bytes.",
	},
	{
		MetricFamilyName: "shop_build_info",
		Type:             prompb.MetricMetadata_GAUGE,
		Help:             "Version of the shop, as a label. The value is always 1.",
	},
}

// counterAt returns the value of a counter t seconds after the start. The counter's rate oscillates
// around perSecond with a period of 90 minutes, and the value is the integral of that rate.
func counterAt(perSecond, t, phase float64) float64 {
	const period = 5400 / (2 * math.Pi)
	return perSecond * (t + 0.4*period*(math.Cos(phase)-math.Cos(t/period+phase)))
}

// fractionBelow returns the fraction of requests that take less than bound, for log-normally
// distributed durations with the given median.
func fractionBelow(bound, median float64) float64 {
	return 0.5 * math.Erfc(-math.Log(bound/median)/(0.6*math.Sqrt2))
}

// shopSeries returns the series of the Shop tenant's three instances.
func (d Scenario) shopSeries() (all []series) {
	bounds := []float64{0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, math.Inf(1)}
	handlers := []struct {
		path              string
		perSecond, median float64
	}{
		{"/", 40, 0.02},
		{"/cart", 20, 0.035},
		{SlowHandler, 12, 0.09},
		{"/product", 60, 0.03},
		{"/search", 25, 0.07},
		{"/static", 40, 0.006},
	}

	incident := d.IncidentStart.Sub(d.Begin).Seconds()
	for i := range 3 {
		phase := float64(i) / 3
		add := func(value func(t float64) float64, name string, more ...string) {
			lset := append([]string{"__name__", name, "instance", fmt.Sprintf("shop-%d:8080", i), "job", "shop"},
				more...)
			all = append(all, series{labels: labels.FromStrings(lset...), since: d.Begin, value: value})
		}
		// sinceIncident returns the increase of a counter since the start of the incident.
		sinceIncident := func(perSecond, t float64) float64 {
			return max(0, counterAt(perSecond, t, phase)-counterAt(perSecond, incident, phase))
		}

		for _, h := range handlers {
			requests := func(t float64) float64 { return counterAt(h.perSecond, t, phase) }
			slow := func(t float64) float64 { // requests that took ten times as long
				if h.path != SlowHandler {
					return 0
				}
				return sinceIncident(h.perSecond, t)
			}
			add(func(t float64) float64 { return math.Floor(0.998*requests(t) - 0.06*slow(t)) },
				"http_requests_total", "code", "200", "handler", h.path)
			add(func(t float64) float64 { return math.Floor(0.002*requests(t) + 0.06*slow(t)) },
				"http_requests_total", "code", "503", "handler", h.path)
			for _, bound := range bounds {
				add(func(t float64) float64 {
					return math.Floor((requests(t)-slow(t))*fractionBelow(bound,
						h.median) + slow(t)*fractionBelow(bound, 10*h.median))
				}, "http_request_duration_seconds_bucket", "handler", h.path, "le",
					labels.FormatOpenMetricsFloat(bound))
			}
			add(func(t float64) float64 { return math.Floor(requests(t)) }, "http_request_duration_seconds_count",
				"handler", h.path)
			add(func(t float64) float64 { return 1.2 * h.median * (requests(t) + 9*slow(t)) },
				"http_request_duration_seconds_sum", "handler", h.path)
		}

		add(func(t float64) float64 {
			return math.Floor(counterAt(0.8, t, phase) - 0.6*sinceIncident(0.8, t))
		}, "orders_total")
		add(func(t float64) float64 {
			return math.Round(220 + 60*math.Sin(t/900+phase) + 0.1*max(0, t-incident))
		}, "carts")
		add(func(t float64) float64 {
			return min(20, math.Round(6+2*math.Sin(t/240+phase)+max(0, t-incident)/8))
		}, "database_connections")
		add(func(t float64) float64 { return math.Floor(counterAt(1.7, t, phase)) }, "emails_sent_total")
		add(func(t float64) float64 { return 180e6 + 40e6*math.Mod(t/1700+phase, 1) }, "process_resident_memory_bytes")
		add(func(float64) float64 { return 1 }, "shop_build_info", "version", "2.4.1")
	}
	return all
}

var gamesMetadata = []prompb.MetricMetadata{
	{
		MetricFamilyName: "room_players",
		Type:             prompb.MetricMetadata_GAUGE,
		Help:             "Number of players in a room, by client version.",
	},
}

// gamesSeries returns the series of the Games tenant. Each room has one series, and gets a second
// series for the new client version when the incident starts.
func (d Scenario) gamesSeries() (all []series) {
	for room := range 400 {
		players := func(t float64) float64 { return math.Round(4 + 3*math.Sin(t/1200+float64(room))) }
		lset := labels.FromStrings("__name__", "room_players", "client", "1.8", "job", "rooms",
			"room", fmt.Sprintf("room-%03d", room))
		updated := labels.NewBuilder(lset).Set("client", "1.9").Labels()
		all = append(all, series{lset, d.Begin, players}, series{updated, d.IncidentStart, players})
	}
	return all
}
