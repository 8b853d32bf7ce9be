package rollup

// Need describes what a PromQL function reads from a window.
type Need uint8

// The zero Need is valid for every function.
const (
	NeedAll     Need = iota // every sample
	NeedLast                // the last sample and the last value
	NeedLastTwo             // the last two values
	NeedSummary             // the first, last, lowest and highest value, and the number of values
	NeedResets              // the summary, and both sides of each counter reset
	NeedSum                 // the summary, and the sum of the values
)

// Windows describes the windows (end-Length, end] that a query reads from each series. The ends run from
// First to Last, inclusive, at a positive distance of Step. All times are in milliseconds.
type Windows struct {
	First, Last, Step, Length int64
	Need                      Need
}

// Times returns the inclusive time range that contains all windows.
func (w *Windows) Times() (mint, maxt int64) { return w.First - w.Length + 1, w.Last }

// Misfit is the reason why rollups cannot provide a day of a query. It is used as a metric label value.
type Misfit string

// These are the results of Windows.Fit.
const (
	Fits           Misfit = ""
	MisfitStep     Misfit = "step"     // a window does not end at the end of an interval
	MisfitRange    Misfit = "range"    // a window starts before the tail of an interval
	MisfitFunction Misfit = "function" // the function needs every sample of a window that exceeds the tail
)

// Fit reports whether rollup chunks with the given interval can provide the day that starts at the
// timestamp day. A chunk may still fail with ErrNeedsSamples, depending on its values.
func (w *Windows) Fit(day, interval int64) Misfit {
	if w.Need == NeedAll && w.Length > Tail {
		return MisfitFunction
	}
	for end := w.nextEnd(day); end <= w.Last && end < day+Day; end += w.Step {
		if end%interval != 0 {
			return MisfitStep
		}
	}
	if !w.needsStart() {
		return Fits
	}

	// Only the first start in each interval must be checked, because later starts are closer to its end.
	for end := w.nextEnd(day + w.Length); end <= w.Last && end-w.Length < day+Day; {
		border := intervalEnd(end-w.Length, interval)
		if end-w.Length < border-Tail {
			return MisfitRange
		}
		end = w.nextEnd(border + 1 + w.Length)
	}
	return Fits
}

// StartsIn reports whether a window starts in [from, to), and thus separates samples at these two times.
func (w *Windows) StartsIn(from, to int64) bool {
	end := w.nextEnd(from + w.Length)
	return end <= w.Last && end-w.Length < to
}

// nextEnd returns the first end of a window at or after t. It exceeds w.Last if there is none.
func (w *Windows) nextEnd(t int64) int64 {
	if t <= w.First {
		return w.First
	}
	return t + modulo(w.First-t, w.Step)
}

// needsStart reports whether the result depends on the first samples of a window.
func (w *Windows) needsStart() bool { return w.Need != NeedLast && w.Need != NeedLastTwo }

// needOfHoles returns what the query reads from holes. A window that fits into a tail contains no hole.
func (w *Windows) needOfHoles() Need {
	if w.Length <= Tail {
		return NeedSummary
	}
	return w.Need
}
