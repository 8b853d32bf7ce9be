package ingester

import "github.com/duramendb/duramen/internal/ingesterapi"

const detailCollision = "another point with an equal value has taken this millisecond; aggregate such points, or " +
	"give each sender its own labels"

// outcome is the result of appending a sample.
type outcome uint8

const (
	outcomeNotStored outcome = iota
	outcomeNew
	outcomeRepeated
)

// setOutcome records the outcome of a sample for checkOrigins.
func (p *pusher) setOutcome(at sampleIndex, o outcome) {
	if p.outcomes != nil {
		*p.outcomeOf(at) = o
	}
}

func (p *pusher) outcomeOf(at sampleIndex) *outcome {
	if at.histogram {
		return &p.outcomes[len(p.b.Floats)+int(at.index)]
	}
	return &p.outcomes[at.index]
}

// markRepeated counts a sample that equals a stored sample as stored.
func (p *pusher) markRepeated(s oooSample) {
	p.markStored(s.sampleIndex)
	// Commit drops repetitions of the newest sample of a series without reporting which, so an appended sample
	// may be new. The history recognizes these repetitions itself, except those of replayed samples.
	if !s.appended || s.t <= p.instance.maxTimeAtOpen {
		p.setOutcome(s.sampleIndex, outcomeRepeated)
	}
}

// checkOrigins runs after the last commit. It rejects the samples that only look like a retry, and adds the
// warnings to the result. It must also run after a failure, so that a retry finds the committed samples.
func (p *pusher) checkOrigins() {
	defer p.instance.origins.EndBatch()
	if !p.b.HasOrigins {
		return
	}
	for i := range p.b.Series {
		f, h, _ := p.b.Start(i)
		for ; f < p.b.Series[i].FloatsEnd; f++ {
			s := &p.b.Floats[f]
			p.checkOrigin(sampleIndex{series: int32(i), index: int32(f)}, s.T, s.Origin, &p.r.Floats)
		}
		for ; h < p.b.Series[i].HistogramsEnd; h++ {
			s, at := &p.b.Histograms[h], sampleIndex{series: int32(i), index: int32(h), histogram: true}
			p.checkOrigin(at, s.T, s.Origin, &p.r.Histograms)
		}
	}
}

// checkOrigin checks one sample. stored is the count of the result that includes the sample.
func (p *pusher) checkOrigin(at sampleIndex, t int64, origin ingesterapi.Origin, stored *int) {
	o := *p.outcomeOf(at)
	if origin == 0 || o == outcomeNotStored {
		return
	}

	finding := p.instance.origins.Record(p.r.Refs[at.series], t, origin, o == outcomeRepeated)
	if finding.Lost {
		*stored--
		p.reject(at, ingesterapi.ReasonDuplicate, detailCollision)
	}
	if finding.Warning == "" {
		return
	}
	// A batch can combine several requests, so each series needs its own warnings.
	w := ingesterapi.Warning{Series: int(at.series), Reason: finding.Warning}
	if n := len(p.r.Warnings); n == 0 || p.r.Warnings[n-1] != w {
		p.r.Warnings = append(p.r.Warnings, w)
	}
}
