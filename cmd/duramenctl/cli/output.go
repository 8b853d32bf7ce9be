package cli

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/duramendb/duramen/internal/unitfmt"
)

// Text is written for people, when it is flushed: lines, and rows that follow one another in columns.
type Text struct{ *tabwriter.Writer }

// NewText returns a text that goes to w.
func NewText(w io.Writer) Text { return Text{tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)} }

// Linef adds a line.
func (t Text) Linef(format string, args ...any) { fmt.Fprintf(t, format+"\n", args...) }

// Row adds a row.
func (t Text) Row(cells ...any) { t.Linef(strings.Repeat("%v\t", len(cells)-1)+"%v", cells...) }

// How often progress is written: as a rewritten line a person watches, or as lines of a log.
const (
	everyOnTerminal = 200 * time.Millisecond
	everyInLog      = 10 * time.Second
)

// Progress tells on Stderr how far long work is. It starts no goroutine: it writes when it is told of progress. It is
// safe for concurrent use.
type Progress struct {
	env        Env
	what, unit string
	total      int64

	mu             sync.Mutex
	done           int64
	started, wrote time.Time
	ended, shown   bool
}

// NewProgress begins to tell of work. what names it ("copy"), total is its size, or 0 when unknown, in unit: "bytes"
// are written in their multiples, any other unit by its name.
func NewProgress(env Env, what string, total int64, unit string) *Progress {
	now := time.Now()
	return &Progress{env: env, what: what, unit: unit, total: total, started: now, wrote: now}
}

// Add tells that n more are done.
func (p *Progress) Add(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += n
	p.write(false)
}

// Set tells that n are done altogether.
func (p *Progress) Set(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done = n
	p.write(false)
}

// Clear makes room for another line on a terminal. The next Add or Set that is due writes the progress again.
func (p *Progress) Clear() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.shown && !p.ended {
		fmt.Fprint(p.env.Stderr, "\r\x1b[K")
		p.shown = false
	}
}

// Done writes the last line. Calls after the first, and those of Add and Set after it, write nothing.
func (p *Progress) Done() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.write(true)
	p.ended = true
}

// write writes a line when one is due: done of total, the mean rate since the start, and the time left at that rate. The caller
// holds mu.
func (p *Progress) write(last bool) {
	every, format := everyInLog, "%s\n"
	if p.env.Terminal {
		every, format = everyOnTerminal, "\r%s\x1b[K"
		if last {
			format += "\n"
		}
	}
	now := time.Now()
	if p.ended || !last && now.Sub(p.wrote) < every {
		return
	}
	p.wrote, p.shown = now, p.env.Terminal
	amount, unit := unitfmt.Count, " "+p.unit
	if p.unit == "bytes" {
		amount, unit = unitfmt.Bytes, ""
	}
	done, elapsed := amount(p.done)+unit, now.Sub(p.started)
	if p.total > 0 {
		done = fmt.Sprintf("%s/%s%s (%d%%)", amount(p.done), amount(p.total), unit, int(100*float64(p.done)/float64(p.total)))
	}
	rate := float64(p.done) / max(elapsed.Seconds(), 1e-3)
	line := fmt.Sprintf("%s: %s, %s/s", p.what, done, amount(int64(rate)))
	if last {
		line += ", took " + elapsed.Round(time.Millisecond).String()
	} else if p.total > p.done && rate > 0 {
		line += ", " + (time.Duration(float64(p.total-p.done)/rate) * time.Second).String() + " left"
	}
	fmt.Fprintf(p.env.Stderr, format, line)
}
