package model

import (
	"fmt"
	"net/url"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

const adminPath = "/api/v1/admin/tsdb/"

func (w *world) randomDeletion() *deletion {
	d := &deletion{selector: selector{pick(w, "a", "a", "b", "h", ""), pick(w, "", "", "1")}}
	d.mint = pick(w, w.past, w.past+20*hour, w.past+23*hour, w.recent) + w.rnd.Int64N(24)*5*minute
	d.maxt = min(d.mint+pick(w, hour, 4*hour, 2*day, 30*day), w.recent+5*hour)
	return d
}

func (w *world) delete(d *deletion) {
	match := url.QueryEscape(d.selector.String())
	w.post(adminPath + "delete_series?match[]=" + match + "&" + timeRange(d.mint, d.maxt))
	m := w.manifest()
	d.id, w.requiredVersion = m.LastDeletion(), m.Version
	w.deletions = append(w.deletions, d)
	w.ledger.Delete(d)
}

// cancel cancels a deletion. A range that the compactor has erased may keep some samples, so cancel
// deletes that range again.
func (w *world) cancel() {
	open := slices.DeleteFunc(slices.Clone(w.deletions), func(d *deletion) bool { return d.final || d.canceled })
	if len(open) == 0 {
		return
	}
	d := pick(w, open...)
	w.post(fmt.Sprint(adminPath, "deletions/", d.id))
	m := w.manifest()
	d.canceled, w.requiredVersion = true, m.Version
	for _, r := range m.Deletions {
		if r.RemainderOf == d.id {
			require.True(w, d.compacted && d.mint <= r.MinTime && r.MaxTime <= d.maxt, "unexpected remainder %+v", r)
			w.delete(&deletion{selector: d.selector, mint: r.MinTime, maxt: r.MaxTime, final: true})
		}
	}
}

// correct deletes samples, and uploads other values for the same timestamps.
func (w *world) correct() {
	if corrected := w.deleteForCorrection(1000); len(corrected) > 0 {
		w.upload(corrected, client.Now()+1)
	}
}

// rewrite deletes samples, and writes the same timestamps again, sometimes with the same values.
func (w *world) rewrite() {
	if corrected := w.deleteForCorrection(pick(w, 0, 1000.0)); len(corrected) > 0 {
		w.write(corrected)
	}
}

// deleteForCorrection deletes old or recent samples, and returns them with increased values.
func (w *world) deleteForCorrection(increase float64) []sample {
	d := w.randomDeletion()
	d.mint, d.final = pick(w, w.past, w.recent), true
	d.maxt = min(d.mint+pick(w, 2*hour, 23*hour, 2*day), w.recent+5*hour)
	corrected := slices.DeleteFunc(w.visible(), func(s sample) bool { return !d.Covers(s) })
	if len(corrected) > 0 {
		w.delete(d)
	}
	for i := range corrected {
		corrected[i].v += increase
	}
	return corrected
}
