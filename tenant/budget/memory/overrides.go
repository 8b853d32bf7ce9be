package memory

import (
	"errors"
	"flag"
	"strconv"
)

// Overrides holds the settings with which an operator can fix a budget. The plan computes the budget
// if a size is 0, or if a fraction is Auto.
type Overrides struct {
	TenantState, Requests, SeriesCache, Uploads int64

	APIQueries, ResultCache, IndexDirectories, IndexPages, ChunkBuffers, Compaction Fraction
}

// apply fixes the budgets that the operator has set. It ignores the settings of other roles, because
// the members of a cluster usually share one configuration file.
func (o Overrides) apply(ds *demands, limit int64) {
	fix := func(c Consumer, setting string, isSet bool, bytes int64) {
		if isSet && ds[c].active {
			ds[c].setting, ds[c].minBytes = setting, bytes
		}
	}
	if ds[SeriesCache].active || ds[Queries].active {
		fix(Requests, "server.max_inflight_bytes", o.Requests > 0, o.Requests)
	}
	fix(TenantState, "memory.tenant_state_bytes", o.TenantState > 0, o.TenantState)
	fix(SeriesCache, "distributor.series_cache_bytes", o.SeriesCache > 0, o.SeriesCache)
	fix(Uploads, "bucket.s3.upload_buffer_bytes", o.Uploads > 0, o.Uploads)
	fix(Queries, "querier.memory_fraction", o.APIQueries != Auto, (o.APIQueries * queriesPerAPIByte).of(limit))
	fix(ResultCache, "querier.result_cache_share", o.ResultCache != Auto, o.ResultCache.of(limit))
	fix(IndexDirectories, "chunkstore.memory.directories_fraction", o.IndexDirectories != Auto,
		o.IndexDirectories.of(limit))
	fix(IndexPages, "chunkstore.memory.pages_fraction", o.IndexPages != Auto, o.IndexPages.of(limit))
	fix(ChunkBuffers, "chunkstore.memory.chunks_fraction", o.ChunkBuffers != Auto,
		max(o.ChunkBuffers.of(limit), minPoolBytes))
	fix(Compaction, "compactor.memory_fraction", o.Compaction != Auto, max(o.Compaction.of(limit), minJobBytes))
}

// Fraction is a setting that holds a fraction of the memory limit, or Auto.
type Fraction float64

// Auto is the Fraction that lets the plan compute the budget.
const Auto Fraction = -1

// FractionVar registers a flag for a Fraction with the default Auto. It appends the meaning of the
// default to usage.
func FractionVar(f *flag.FlagSet, p *Fraction, name, usage string) {
	*p = Auto
	f.Var(p, name, usage+` With "auto", the fraction depends on the roles of the process.`)
}

func (f Fraction) of(bytes int64) int64 { return int64(float64(bytes) * float64(f)) }

// Within reports whether f is Auto or lies between 0 and upper.
func (f Fraction) Within(upper Fraction) bool { return f == Auto || f >= 0 && f <= upper }

// String implements flag.Value.
func (f Fraction) String() string {
	if f == Auto {
		return "auto"
	}
	return strconv.FormatFloat(float64(f), 'g', -1, 64)
}

// Set implements flag.Value.
func (f *Fraction) Set(s string) error {
	if s == Auto.String() {
		*f = Auto
		return nil
	}
	value, err := strconv.ParseFloat(s, 64)
	if err != nil {
		return err
	}
	if value < 0 || !Fraction(value).Within(1) {
		return errors.New("fraction is out of range")
	}
	*f = Fraction(value)
	return nil
}

// MarshalYAML encodes Auto as a string, and other values as numbers.
func (f Fraction) MarshalYAML() (any, error) {
	if f == Auto {
		return f.String(), nil
	}
	return float64(f), nil
}

// Expected describes the accepted values, for error messages.
func (*Fraction) Expected() string { return "a number from 0 to 1, or auto" }
