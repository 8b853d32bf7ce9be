package convert

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/settings/compat"
)

// finding states what became of one key.
type finding struct {
	status      compat.Status
	key, reason string
}

// report lists the tenants or sections in which each finding occurred.
type report map[finding][]string

func (r report) add(f finding, place string) { r[f] = append(r[f], place) }

// write prints one line per finding, with the unsupported keys last. If there are such keys, the error matches
// cli.ErrCheckFailed.
func (r report) write(out io.Writer, note string) error {
	unsupported := map[string]bool{}
	w := cli.NewText(out)
	w.Row("STATUS", "KEY", "SET IN", "REASON")
	for _, f := range slices.SortedFunc(maps.Keys(r), func(a, b finding) int {
		return cmp.Or(cmp.Compare(a.status, b.status), cmp.Compare(a.key, b.key), cmp.Compare(a.reason, b.reason))
	}) {
		places := r[f][0]
		if others := len(r[f]) - 1; others > 0 {
			places += fmt.Sprintf(" and %d more", others)
		}
		w.Row(f.status, cli.Printable(f.key), cli.Printable(places), cli.Printable(f.reason))
		if f.status == compat.Unsupported {
			unsupported[f.key] = true
		}
	}
	w.Linef("\n%s", note)
	if err := w.Flush(); err != nil || len(unsupported) == 0 {
		return err
	}
	return cli.CheckFailed(fmt.Errorf("unsupported keys: %d; review them before you use the file", len(unsupported)))
}
