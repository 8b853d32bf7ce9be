package otlp

import (
	"time"

	"github.com/cespare/xxhash/v2"
	"go.opentelemetry.io/collector/pdata/pcommon"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

const (
	// infoInterval is the time between the samples of target_info: half of PromQL's default lookback delta.
	infoInterval = pcommon.Timestamp(150 * time.Second)
	// infoBytes is the memory of an entry in conversion.infos, with room to grow.
	infoBytes = 64
)

// target holds the results that depend only on the attributes of a resource.
type target struct {
	anonymous bool // true if the resource lacks instanceAttribute
	// shortened and omitted are the texts of the first warning of trimResource and of fitTargetInfo, or empty.
	shortened, omitted string
	// info holds the labels of target_info. It is empty if the resource has no such series.
	info   remotewrite.EncodedLabels
	family family
}

// record appends the record of t to r.
func (t *target) record(r *conversioncache.Record) {
	r.AddBool(t.anonymous)
	r.AddString(t.shortened)
	r.AddString(t.omitted)
	r.AddBytes(t.info)
	t.family.write(r)
	r.AddString(t.family.metadata.Help)
}

// targetOf returns the target of a record, or the zero target if the record is nil.
func targetOf(r conversioncache.Record) (t target) {
	if r == nil {
		return t
	}
	t.anonymous = r.ReadBool()
	t.shortened = r.ReadString()
	t.omitted = r.ReadString()
	t.info = r.ReadBytes()
	t.family.read(&r)
	t.family.metadata.Help = r.ReadString()
	return t
}

// infoKey identifies a sample of target_info by the hash of its labels and its timestamp.
type infoKey struct {
	series uint64
	t      int64
}

// warnAboutResource records a warning, unless its text is empty.
func (c *conversion) warnAboutResource(text string) {
	if text != "" {
		c.request.Warn(distributor.WarningResourceTooLarge, func() string { return text })
	}
}

// addTargetInfo adds samples of target_info that cover the points of the current resource. It chooses the
// timestamps like Prometheus' converter, which does not see the cached points.
func (c *conversion) addTargetInfo() error {
	if len(c.target.info) == 0 {
		return nil
	}
	c.warnAboutResource(c.target.omitted)

	series := xxhash.Sum64(c.target.info)
	for t := c.span.oldest; ; t += infoInterval {
		if err := c.addInfoSample(infoKey{series, millis(min(t, c.span.newest))}); err != nil {
			return err
		}
		if t >= c.span.newest {
			return c.addFamily(c.target.family)
		}
	}
}

// addInfoSample adds a sample of target_info, unless an equal resource has already added it.
func (c *conversion) addInfoSample(key infoKey) error {
	if err := c.request.Charge(infoBytes); err != nil || c.infos[key] {
		return err
	}
	c.infos[key] = true
	c.pointOf = append(c.pointOf, noPoint)
	return c.request.AddEncoded(c.target.info, &remotewrite.Sample{T: key.t, V: 1})
}
