package origins

const (
	// minReturns is reached by the streams A, B, A, B. A restart has no return, and a rollback has one.
	minReturns = 2
	// maxChangeInterval is the time in milliseconds after which earlier changes of the stream no longer count.
	// It covers a daily job.
	maxChangeInterval = 25 * 60 * 60 * 1000
	// maxTurn is the longest turn of a stream in milliseconds. A longer turn is a deployment.
	maxTurn = 2 * 60 * 60 * 1000
	// minPatience and maxPatience bound the number of changes within which a stream must return.
	minPatience, maxPatience = 4, 4096
)

// alternation distinguishes streams that take turns from streams that succeed each other. It uses Brent's cycle
// detection, which needs constant memory for any number of streams.
type alternation struct {
	changedAt int64  // timestamp of the last change
	replaced  uint32 // the stream that the last change has ended
	awaited   uint32 // an earlier stream, which has patience changes to return

	waited, patience, returns int
}

// change records that the stream "to" follows the stream "from" at t. It reports whether streams take turns.
func (a *alternation) change(from, to uint32, t int64) bool {
	if a.patience == 0 || t-a.changedAt > maxChangeInterval {
		*a = alternation{awaited: from, patience: minPatience}
	}
	returned := (to == a.awaited || to == a.replaced) && t-a.changedAt <= maxTurn
	a.changedAt, a.replaced = t, from

	if a.waited++; to == a.awaited {
		a.waited = 0
	} else if a.waited >= a.patience {
		a.awaited, a.waited, a.patience = to, 0, min(2*a.patience, maxPatience)
	}
	if returned {
		a.returns++
	}
	return returned && a.returns >= minReturns
}
