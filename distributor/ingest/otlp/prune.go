package otlp

import "google.golang.org/protobuf/encoding/protowire"

// level is a type of message on the path from a resource to a data point.
type level int

const (
	resourceLevel level = iota
	scopeLevel
	metricLevel
	dataLevel
)

// isChild reports whether the current field of a message of level l holds a message of the next level.
func (l level) isChild(fields *fieldReader) bool {
	switch l {
	case resourceLevel:
		return fields.is(scopesField, protowire.BytesType)
	case scopeLevel:
		return fields.is(metricsField, protowire.BytesType)
	case metricLevel:
		return pointLayouts[fields.number] != nil
	default:
		return fields.is(pointsField, protowire.BytesType)
	}
}

// uncached returns the part of the scanned request that the decoder must read. It has exactly the resources
// that are not scannedResource.cached, and the points that have no record.
func (s *scan) uncached(body []byte) ([]byte, error) {
	if s.hits == 0 {
		return body, nil
	}

	p := pruner{out: s.pruned[:0]}
	for i := range s.resources {
		if r := &s.resources[i]; !r.cached {
			if err := s.request.Charge(len(r.encoded)); err != nil {
				return nil, err
			}
			p.points = s.points[r.from:r.to]
			p.add(resourcesField, r.encoded, resourceLevel)
		}
	}
	s.pruned = p.out
	return p.out, nil
}

// pruner copies scanned messages without their cached points.
type pruner struct {
	out    []byte
	points []scannedPoint // the points of the resource that it has not reached yet
}

// add appends a message as a field with the given number, unless the message has only cached points. It reports
// whether it has appended the message.
func (p *pruner) add(number protowire.Number, message []byte, l level) bool {
	start, remaining, needed := len(p.out), len(p.points), false
	var from int
	p.out, from = beginField(p.out, number)
	for fields := (fieldReader{message: message}); fields.next(); {
		switch {
		case !l.isChild(&fields):
			p.out = append(p.out, fields.encoded()...)
		case l < dataLevel:
			needed = p.add(fields.number, fields.value(), l+1) || needed
		default:
			if p.points[0].record == nil {
				p.out, needed = append(p.out, fields.encoded()...), true
			}
			p.points = p.points[1:]
		}
	}

	if hasPoints := len(p.points) < remaining; hasPoints && !needed {
		p.out = p.out[:start]
		return false
	}
	p.out = endField(p.out, from)
	return true
}
