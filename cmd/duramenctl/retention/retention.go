// Package retention implements "duramenctl retention plan", the dry run of retention by selector.
// Command returns the command. It reads the manifest and the block indexes in the bucket, so it needs no
// running server and changes nothing. Package tenant defines the rules.
package retention

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/tenant"
)

const example = `duramenctl retention plan -bucket=./data/bucket -retention=1y -rules='[{match: up, keep: 14d}]' team-a`

// Command returns the retention command and its subcommand.
func Command() cli.Command {
	var s settings
	return cli.Command{
		Name: "retention", Summary: "preview retention by selector", Example: example,
		Commands: []cli.Command{{
			Name: "plan", Args: "[flags] TENANT", Summary: "show the series and bytes that retention rules would erase",
			Long: `Reads the index of each block of the tenant, and assigns each series to the first rule that matches.
The command changes nothing. It takes the rules and the period from the flags, not from -config.

SERIES is the largest number of a rule's series in one block, or in all shards of one day.
STORED is the size of their chunks in all blocks.
EXPIRED is the part of STORED that the compactor would erase after the grace period.
Samples that ingesters have not uploaded yet are not counted.`,
			Example: example, Flags: s.registerFlags, Run: s.run,
		}},
	}
}

type settings struct {
	target.Flags

	rules, period, at string
}

func (s *settings) registerFlags(f *flag.FlagSet) {
	s.RegisterFlags(f)
	f.StringVar(&s.rules, "rules", "", "Proposed value of limits.retention_by_selector, as a YAML list. Required.")
	f.StringVar(&s.period, "retention", "",
		"Proposed value of limits.retention_period, for series that match no rule. 0s means forever. Required.")
	f.StringVar(&s.at, "at", "now", "Time at which to apply the rules, such as +30d.")
}

func (s *settings) run(ctx context.Context, env cli.Env, args []string) error {
	tenantID, err := target.ParseTenantArg(args)
	if err != nil {
		return err
	}
	at, err := cli.ParseTime(s.at, time.Now())
	if err != nil {
		return cli.Usagef("-at: %w", err)
	}
	rules, err := s.parseRules()
	if err != nil {
		return err
	}

	return s.WithBucket(ctx, env, func(b *target.Bucket) error {
		m, err := b.Manifests.Refresh(ctx, tenantID)
		if err != nil {
			return err
		}
		if m.Version == 0 {
			return fmt.Errorf("tenant %s has no manifest (block list) in %s", tenantID, b.Name())
		}

		r := &report{Tenant: tenantID, At: at.UnixMilli(), Blocks: len(m.Blocks)}
		for _, rule := range rules.List() {
			r.Rules = append(r.Rules, ruleUsage{RetentionRule: rule, days: map[int64]shardSeries{}})
		}
		for i := range m.Blocks {
			if err := r.addBlock(ctx, b, &m.Blocks[i], rules); err != nil {
				return err
			}
		}
		for i := range r.Rules {
			u := &r.Rules[i]
			for _, day := range u.days {
				u.Series = max(u.Series, day.total(manifest.HashShard{Count: 1}))
			}
		}
		return b.Write(r, r.write)
	})
}

func (s *settings) parseRules() (*tenant.RetentionRules, error) {
	list := tenant.RetentionList(s.rules)
	if err := list.Validate(); err != nil {
		return nil, cli.Usagef("-rules: %w", err)
	}
	// The server's flags, environment and overrides file can all replace the period in -config.
	if s.period == "" {
		return nil, cli.Usagef("-retention is required, even with -config: " +
			"set it to the tenant's retention_period, or 0s for forever")
	}
	var period time.Duration
	err := (*duration.Retention)(&period).Set(s.period)
	if err != nil || period < 0 {
		return nil, cli.Usagef("-retention is %q; must be a duration such as 400d, or 0s for forever", s.period)
	}

	rules, err := list.Parse(period)
	if err == nil && rules == nil {
		err = cli.Usagef("-rules must list at least one rule")
	}
	return rules, err
}

// report is the output of the command.
type report struct {
	Tenant    string      `json:"tenant"`
	At        int64       `json:"at"`
	Blocks    int         `json:"blocks"`
	Rewritten int         `json:"rewritten_blocks"`
	Dropped   int         `json:"dropped_blocks"`
	Rules     []ruleUsage `json:"rules"`
}

// ruleUsage describes the stored series for which a rule is the first match.
type ruleUsage struct {
	tenant.RetentionRule

	// Series is the maximum per block or sharded day. Counting distinct series would need unbounded memory.
	Series       int64  `json:"series"`
	Bytes        int64  `json:"bytes"`
	ExpiredBytes int64  `json:"expired_bytes"`
	Example      string `json:"example"`

	days map[int64]shardSeries // by days since the Unix epoch
}

// addSeries records that block b has n series of the rule.
func (u *ruleUsage) addSeries(b *manifest.Block, n int64) {
	day := b.MinTime / (24 * time.Hour).Milliseconds()
	if u.days[day] == nil {
		u.days[day] = shardSeries{}
	}
	// Mimir names its shards without the prefix. A block with an unknown shard counts as unsharded.
	shard, _ := manifest.ParseShard(manifest.HashShardPrefix + strings.TrimPrefix(b.Shard, manifest.HashShardPrefix))
	u.days[day][shard] = max(u.days[day][shard], n)
}

// shardSeries holds the largest number of series in one block for each shard of a day.
type shardSeries map[manifest.HashShard]int64

// total returns the series of shard s or the sum of its two halves, whichever is larger. A day can have
// blocks of both kinds with the same series.
func (c shardSeries) total(s manifest.HashShard) int64 {
	var halves int64
	if s.Count < manifest.MaxShards {
		for i := range s.Overlapping(2 * s.Count) {
			halves += c.total(manifest.HashShard{Index: i, Count: 2 * s.Count})
		}
	}
	return max(c[s], halves)
}

func (r *report) addBlock(
	ctx context.Context, bkt *target.Bucket, b *manifest.Block, rules *tenant.RetentionRules,
) error {
	outlived := func(keep int64) bool { return keep != 0 && b.MaxTime <= r.At-keep }
	erasable := b.NoCompact == "" || outlived(rules.Longest().Milliseconds())
	series := make([]int64, len(r.Rules))
	var someExpired, someRetained bool
	err := merge.Scan(ctx, merge.Config{}, bkt, r.Tenant, *b, nil, func(lset labels.Labels, bytes int64) bool {
		i := rules.Find(lset)
		u := &r.Rules[i]
		if u.Example == "" {
			u.Example = lset.String()
		}
		series[i]++
		u.Bytes += bytes
		if erasable && outlived(u.KeepMillis) {
			u.ExpiredBytes += bytes
			someExpired = true
		} else {
			someRetained = true
		}
		return true
	})

	for i, n := range series {
		r.Rules[i].addSeries(b, n)
	}
	if someExpired && someRetained {
		r.Rewritten++
	} else if someExpired {
		r.Dropped++
	}
	return err
}

func (r *report) write(w cli.Text) {
	w.Linef("tenant %s at %s: of %d blocks, %d would be rewritten and %d dropped\n",
		r.Tenant, target.FormatMinute(r.At), r.Blocks, r.Rewritten, r.Dropped)
	w.Row("RULE", "KEEP", "SERIES", "STORED", "EXPIRED", "EXAMPLE")
	for _, u := range r.Rules {
		keep := "forever"
		if u.KeepMillis != 0 {
			keep = duration.Text(time.Duration(u.KeepMillis) * time.Millisecond)
		}
		w.Row(cmp.Or(u.Match, "all other series"), keep, u.Series,
			unitfmt.Bytes(u.Bytes), unitfmt.Bytes(u.ExpiredBytes), cmp.Or(u.Example, "(no series)"))
	}
}
