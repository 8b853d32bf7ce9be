package distributor

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Metric types. Remote write 1.0 and 2.0 use the same numbers.
const (
	typeHistogram      = 3
	typeGaugeHistogram = 4
	typeSummary        = 5
)

var typeNames = [...]string{"unknown", "counter", "gauge", "histogram", "gaugehistogram", "summary", "info", "stateset"}

const (
	// maxHelp limits the help text and the name of a metric family, in bytes. Cortex and Mimir have
	// a similar limit. Metadata is kept in memory, which any client could otherwise exhaust.
	maxHelp = 1024
	maxUnit = 128
)

// addMetadata adds the request's metric metadata to the batch for the ingester. For remote write
// 1.0, it adds all metadata. Remote write 2.0 clients repeat the metadata with every sample, so it
// is only added for series that are not cached or whose metadata has changed.
func (r *resolver) addMetadata() error {
	for _, m := range r.Metadata {
		if err := r.appendMetadata(&r.Batch, m.Type, r.text(m.Family), r.text(m.Help), r.text(m.Unit)); err != nil {
			return err
		}
	}

	if r.format == format1 || len(r.uncached)+r.newMetadata == 0 {
		return nil
	}
	for i, disposition := range r.dispositions {
		if disposition == byLabels || disposition == byRefNewMetadata {
			if err := r.addSeriesMetadata(&r.Batch, i, r.Batch.Series[i].Labels); err != nil {
				return err
			}
		}
	}
	return nil
}

// addSeriesMetadata adds the metadata of series i in a remote write 2.0 request to b, if the series
// has any. lset holds the stored labels of the series, or is empty if they were not built.
func (r *resolver) addSeriesMetadata(b *ingesterapi.Batch, i int, lset labels.Labels) error {
	if r.metadataHashes[i] == 0 {
		return nil
	}
	name := lset.Get(model.MetricNameLabel)
	if name == "" {
		ls, err := r.labeler.parseLabels(r.Labels[i])
		if err != nil {
			return r.decodeError(err)
		}
		s, err := r.labeler.relabel(ls, r.labelLimits())
		if err := cmp.Or(err, r.canceled()); err != nil {
			return err
		}
		name = labelValue(s.labels, model.MetricNameLabel)
	}

	m := r.SeriesMetadata[i]
	help, unit := remotewrite.Symbol(&r.Request, m.Help), remotewrite.Symbol(&r.Request, m.Unit)
	return r.appendMetadata(b, m.Type, familyOf(name, m.Type), help, unit)
}

// appendMetadata adds a metadata entry to b. It copies the strings, because ingesters retain them,
// and truncates long texts. An entry that equals the previous entry is skipped. This removes most
// duplicates, because the series of a metric family are usually adjacent.
func (r *resolver) appendMetadata(b *ingesterapi.Batch, typ int32, family, help, unit string) error {
	if family == "" || len(family) > maxHelp {
		r.d.metrics.dropped.WithLabelValues("metadata").Inc()
		return nil
	}

	help, unit = truncateUTF8(help, maxHelp), truncateUTF8(unit, maxUnit)
	m := ingesterapi.Metadata{Family: family, Type: typeNames[0], Help: help, Unit: unit}
	if typ >= 0 && int(typ) < len(typeNames) {
		m.Type = typeNames[typ]
	}
	if n := len(b.Metadata); n > 0 && b.Metadata[n-1] == m {
		return nil
	}

	if r.builtBytes += len(family) + len(help) + len(unit); r.builtBytes > r.maxBytes {
		return r.tooLarge(fmt.Sprintf("labels and metadata have at least %d bytes", r.builtBytes))
	}
	if err := r.Charge(len(family) + len(help) + len(unit)); err != nil {
		return err
	}
	m.Family, m.Help, m.Unit = strings.Clone(family), strings.Clone(help), strings.Clone(unit)
	b.Metadata = append(b.Metadata, m)
	return nil
}

// familyOf returns the name of the metric family that a series name belongs to. It removes the
// suffixes of histogram and summary series, such as _bucket and _count.
func familyOf(name string, typ int32) string {
	var suffixes []string
	switch typ {
	case typeHistogram:
		suffixes = []string{"_bucket", "_count", "_sum"}
	case typeGaugeHistogram:
		suffixes = []string{"_bucket", "_gcount", "_gsum"}
	case typeSummary:
		suffixes = []string{"_count", "_sum"}
	}
	for _, s := range suffixes {
		if family, ok := strings.CutSuffix(name, s); ok && family != "" {
			return family
		}
	}
	return name
}

// truncateUTF8 returns at most the first n bytes of s. It removes invalid UTF-8, including a
// character that the truncation splits.
func truncateUTF8(s string, n int) string { return strings.ToValidUTF8(s[:min(n, len(s))], "") }
