package distributor

import (
	"time"

	"github.com/duramendb/duramen/distributor/clients"
)

// describeClient records the sender and the lag of a decoded request in w, which may be nil. It must
// run before validation, which removes samples. For a current request, it takes constant time.
func (lb *labeler) describeClient(w *clients.Write) {
	floats := lb.Batch.Floats
	if w == nil || len(floats)+len(lb.Batch.Histograms) == 0 {
		return
	}

	now := lb.d.now()
	if len(floats) == 0 || now.Sub(time.UnixMilli(floats[len(floats)-1].T)).Abs() > time.Minute {
		w.Lag = now.Sub(time.UnixMilli(lb.newestTimestamp()))
	} else {
		w.Lag = now.Sub(time.UnixMilli(floats[len(floats)-1].T))
	}

	// Some exporters have their own label "cluster". Several series distinguish it from an external label.
	name := lb.limits.HAClusterLabel
	for _, i := range [...]int{0, len(lb.Labels) / 2, len(lb.Labels) - 1} {
		ls, err := lb.parseLabels(lb.Labels[i])
		if err != nil {
			continue // Validation reports the error.
		}
		cluster := ""
		for _, l := range ls {
			if l.Name == name {
				cluster = l.Value
			}
		}
		w.AddCluster(cluster)
	}
}

// describeResult records the outcome of a request in w, which may be nil.
func describeResult(w *clients.Write, result *WriteResult, err error) {
	if w == nil || err != nil {
		return
	}
	w.Processed = true
	w.Samples = result.Sent.Samples() - result.Deduplicated.Samples() - result.Dropped.Samples()
	w.Dropped = result.Dropped.Samples() == result.Sent.Samples()
	for _, f := range result.Rejected {
		if f.Samples > 0 {
			failure := clients.Failure{Reason: string(f.Reason), Samples: f.Samples, Example: f.Example}
			w.Failures = append(w.Failures, failure)
		}
	}
}
