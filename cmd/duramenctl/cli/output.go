package cli

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"text/tabwriter"
	"time"
	"unicode"

	"github.com/duramendb/duramen/internal/unitfmt"
)

// Text writes human-readable output that consists of plain lines and table rows. Consecutive rows
// are aligned in columns. The caller must call Flush at the end.
type Text struct{ *tabwriter.Writer }

// NewText returns a Text that writes to w.
func NewText(w io.Writer) Text { return Text{tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)} }

// Linef writes a formatted line and appends a newline.
func (t Text) Linef(format string, args ...any) { fmt.Fprintf(t, format+"\n", args...) }

// Row writes a table row with one column per cell.
func (t Text) Row(cells ...any) { t.Linef(strings.Repeat("%v\t", len(cells)-1)+"%v", cells...) }

// Printable replaces control characters with spaces. Labels and error messages can contain the text of a
// tenant, which must not control the operator's terminal.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
}

// Minimum intervals between progress updates. On a terminal, each update overwrites the previous
// line. Otherwise, each update is a new line.
const (
	terminalInterval = 200 * time.Millisecond
	logInterval      = 10 * time.Second
)

// Progress prints the progress of a long-running operation to standard error. It prints only from
// within its methods and starts no goroutine. It is safe for concurrent use.
type Progress struct {
	env        Env
	name, unit string
	total      int64

	mu                 sync.Mutex
	done               int64
	started, lastWrite time.Time
	ended, shown       bool
}

// NewProgress returns a Progress for the named operation, such as "copy". total is the amount of
// work in the given unit, or 0 if it is unknown. The unit "bytes" is formatted as KiB, MiB and so
// on. Any other unit is printed after the count.
func NewProgress(env Env, name string, total int64, unit string) *Progress {
	now := time.Now()
	return &Progress{env: env, name: name, unit: unit, total: total, started: now, lastWrite: now}
}

// Add increases the amount of completed work by n.
func (p *Progress) Add(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += n
	p.write(false)
}

// Set sets the amount of completed work to n.
func (p *Progress) Set(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done = n
	p.write(false)
}

// Clear erases the progress line from the terminal, so that the caller can print other output. A
// later Add or Set redraws the line.
func (p *Progress) Clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.shown && !p.ended {
		fmt.Fprint(p.env.Stderr, "\r\x1b[K")
		p.shown = false
	}
}

// Done prints the final progress line. After Done, calls to Add, Set and Done print nothing.
func (p *Progress) Done() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.write(true)
	p.ended = true
}

// write prints a progress line with the completed and total work, the average rate, and the
// estimated remaining time. It prints at most one line per update interval, except for the final
// line (last = true). The caller must hold p.mu.
func (p *Progress) write(last bool) {
	interval, format := logInterval, "%s\n"
	if p.env.Terminal {
		interval, format = terminalInterval, "\r%s\x1b[K"
		if last {
			format += "\n"
		}
	}

	now := time.Now()
	if p.ended || !last && now.Sub(p.lastWrite) < interval {
		return
	}
	p.lastWrite, p.shown = now, p.env.Terminal

	amount, unit := unitfmt.Count, " "+p.unit
	if p.unit == "bytes" {
		amount, unit = unitfmt.Bytes, ""
	}
	done, elapsed := amount(p.done)+unit, now.Sub(p.started)
	if p.total > 0 {
		done = fmt.Sprintf("%s/%s%s (%d%%)",
			amount(p.done), amount(p.total), unit, int(100*float64(p.done)/float64(p.total)))
	}

	if p.total > 0 && p.env.Terminal && !last {
		done = fmt.Sprintf("[%-20s] %s", strings.Repeat("=", int(20*min(p.done, p.total)/p.total)), done)
	}

	rate := float64(p.done) / max(elapsed.Seconds(), 1e-3)
	line := fmt.Sprintf("%s: %s, %s/s", p.name, done, amount(int64(rate)))
	if last {
		line += ", took " + elapsed.Round(time.Millisecond).String()
	} else if p.total > p.done && rate > 0 {
		line += ", " + (time.Duration(float64(p.total-p.done)/rate) * time.Second).String() + " left"
	}
	fmt.Fprintf(p.env.Stderr, format, line)
}
