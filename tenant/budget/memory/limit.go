package memory

import (
	"flag"
	"fmt"
	"math"
	"os"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/unitfmt"
)

// assumedLimit is the memory limit in bytes if no limit is set or can be detected.
const assumedLimit = 1 << 30

// minLimit is the smallest valid limit in bytes. A smaller number is a size whose unit was omitted.
const minLimit = 1 << 20

// Config is the memory section of the configuration.
type Config struct {
	// LimitBytes is the memory limit of the process. If it is 0, the limit is detected.
	LimitBytes int64 `yaml:"limit_bytes"`
	// TenantStateBytes is the TenantState budget. If it is 0, the plan computes it.
	TenantStateBytes int64 `yaml:"tenant_state_bytes"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	bytesize.Var(f, &c.LimitBytes, "memory.limit-bytes", 0,
		"Memory in bytes that the process may use. It determines the size of all caches and buffers, and the soft "+
			"limit of the garbage collector. If 0, it is the smallest of the container limit (cgroup v1 or v2), "+
			"GOMEMLIMIT and physical memory.")
	bytesize.Var(f, &c.TenantStateBytes, "memory.tenant-state-bytes", 0,
		"Memory in bytes for the rules, alerts, templates, HA pairs, Pushgateway groups and metric metadata of all "+
			"tenants. If 0, it depends on the memory limit and on the roles of the process.")
}

// Validate returns an error if a size is invalid.
func (c *Config) Validate() error {
	if c.LimitBytes != 0 && c.LimitBytes < minLimit {
		return fmt.Errorf("limit_bytes is %d; must be a size of at least 1MiB, such as 512MiB, or 0 to detect the "+
			"limit", c.LimitBytes)
	}
	if c.TenantStateBytes != 0 && c.TenantStateBytes < minLimit {
		return fmt.Errorf("tenant_state_bytes is %d; must be a size of at least 1MiB, or 0 to derive it from the "+
			"limit", c.TenantStateBytes)
	}
	return nil
}

// Limit is the memory limit of a process.
type Limit struct {
	Bytes int64
	// Source names the origin of Bytes.
	Source string
	// Available is the number of bytes above which the kernel kills the process, or math.MaxInt64 if
	// that number is unknown.
	Available int64

	goLimit int64 // value of GOMEMLIMIT, or 0 if it is not set
}

// DetectLimit returns the configured limit. Without one, it returns the smallest of GOMEMLIMIT, the
// physical memory, and the limits of the process's cgroup and its ancestors. It ignores limits that
// it cannot read. It must be called before Plan.SetGoLimit, whose value it would take for GOMEMLIMIT.
func DetectLimit(cfg Config) Limit {
	return chooseLimit(cfg.LimitBytes, debug.SetMemoryLimit(-1), memlimit.FromCgroup, memlimit.FromSystem)
}

func chooseLimit(configured, goLimit int64, cgroup, system func() (uint64, error)) Limit {
	l := Limit{Available: math.MaxInt64}
	lower := func(source string, read func() (uint64, error)) {
		if n, err := read(); err == nil && n > 0 && n < uint64(l.Available) {
			l = Limit{Bytes: int64(n), Source: source, Available: int64(n)}
		}
	}
	lower("cgroup", cgroup)
	lower("physical memory", system)
	if goLimit < math.MaxInt64 {
		l.goLimit = goLimit
	}

	switch {
	case configured > 0:
		l.Bytes, l.Source = configured, "memory.limit_bytes"
	case goLimit > 0 && goLimit < l.Available:
		l.Bytes, l.Source = goLimit, "GOMEMLIMIT"
	case l.Source == "":
		l.Bytes, l.Source = assumedLimit, sourceAssumed
	}
	return l
}

const sourceAssumed = "no limit found"

// SetGoLimit sets the soft limit of the Go runtime, unless GOMEMLIMIT is set or the memory limit is
// only assumed. Without a soft limit, the heap grows to twice the live data.
func (p *Plan) SetGoLimit() {
	if os.Getenv("GOMEMLIMIT") == "" && p.Limit.Source != sourceAssumed {
		debug.SetMemoryLimit(p.GoLimit)
	}
}

// checkGoLimit returns an error if GOMEMLIMIT contradicts the plan.
func (p *Plan) checkGoLimit() error {
	switch set := p.Limit.goLimit; {
	case set > p.Limit.Bytes:
		return fmt.Errorf("GOMEMLIMIT is %s, which exceeds the limit of %s (%s), so garbage can exhaust the memory; "+
			"unset GOMEMLIMIT", unitfmt.Bytes(set), unitfmt.Bytes(p.Limit.Bytes), p.Limit.Source)
	case set > 0 && set < min(p.GoLimit, p.Total())/10*9: // The margin allows for a rounded value.
		return fmt.Errorf("GOMEMLIMIT is %s, which is less than the memory budgets, so the garbage collector may run "+
			"continuously; unset GOMEMLIMIT, or lower memory.limit_bytes", unitfmt.Bytes(set))
	}
	return nil
}

// CurrentGoLimit returns the soft limit of the Go runtime. If none is set, as with GOMEMLIMIT=off, it
// returns the usable part of the detected limit.
func CurrentGoLimit() int64 {
	if limit := debug.SetMemoryLimit(-1); limit < math.MaxInt64 {
		return limit
	}
	return usable(DetectLimit(Config{}).Bytes)
}
