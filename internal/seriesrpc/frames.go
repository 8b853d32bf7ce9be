// Package seriesrpc owns how series with their chunks, and small answers, travel from ingesters and store-gateways to
// queriers: series first, in the order of a merge, chunks as they are read. It refuses to take an answer that was cut short
// for a whole one. Read docs/protocol.md next for the frames, then package chunkstore/storegateway and ingester/rpc for
// the two services that speak it.
package seriesrpc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/internal/rpcframe"
)

// Service is what the client and the server of one kind of process have in common.
type Service struct {
	// Name is that of the gRPC service. Another version of the protocol has another name.
	Name string
	// Unreachable is in errors of peers that did not answer, or not to the end. Their kind is Unavailable.
	Unreachable error
	// Sentinel is an error of the server that errors.Is finds at the client, too; nil for none.
	Sentinel error
	// Tier is what a query waits for when it waits for the service.
	Tier readcost.Wait
}

// The first byte of a server's frame. A client sends a request, then commands, both as JSON.
const (
	frameOpened    = 1 // JSON of an Opened
	frameSeries    = 2 // items, as below
	frameValue     = 3 // a part of a value, of which frameLastValue is the last
	frameLastValue = 4
	frameError     = 5 // JSON of a wireError; the last frame
)

// Items of a frame of series.
const (
	itemSeries    = 1 // labels, and the sets whose next series this is
	itemEnd       = 2 // a set that has no more series, how many it had, and its warnings
	itemReading   = 3 // the reading of chunks that was asked for last begins
	itemChunks    = 4 // a set, and the number of its series whose chunks follow
	itemChunk     = 5
	itemChunksEnd = 6 // how many chunks the series has
)

// How a label is written, given the one at its place in the series before it in the frame.
const (
	labelSame     = 0
	labelNewValue = 1
	labelNew      = 2
)

// chunkHeader is what each encoding reads without a look at the length: the number of samples in two bytes, then flags or the
// first bits of the first sample.
const chunkHeader = 3

// Opened is what a server says before its answer.
type Opened struct {
	// Sets is how many sets of series follow.
	Sets int `json:"sets,omitempty"`
	// Held is what an ingester says.
	Held ingesterapi.Held `json:"held"`
}

// Chunks says which chunks come with series.
type Chunks int

// NoChunks is for who lists series. ChunksAtOnce hands each series out with all of its chunks; no other call can take the place
// of one that fails. ChunksLater has chunks come when they are read: in any order, though best in that of a merge of the sets.
const (
	NoChunks Chunks = iota
	ChunksAtOnce
	ChunksLater
)

// command is what a client says: first which chunks it wants, then, when these come later, with which series of which set it
// begins to read them.
type command struct {
	Chunks Chunks `json:"chunks,omitempty"`
	Set    int    `json:"set,omitempty"`
	Series int    `json:"series,omitempty"`
}

// wireError is an error of a server.
type wireError struct {
	Kind       string        `json:"kind"`
	RetryAfter time.Duration `json:"retry_after,omitempty"`
	Sentinel   bool          `json:"sentinel,omitempty"`
	Text       string        `json:"text"`
}

func (s *Service) wireError(err error) wireError {
	return wireError{
		Kind: errkind.Of(err).String(), RetryAfter: errkind.RetryAfter(err), Text: err.Error(),
		Sentinel: s.Sentinel != nil && errors.Is(err, s.Sentinel),
	}
}

// error is the error that a server had.
func (s *Service) error(e wireError) error {
	remote := &remoteError{text: e.Text}
	if e.Sentinel {
		remote.sentinel = s.Sentinel
	}
	return &errkind.Error{Kind: errkind.Named(e.Kind), RetryAfter: e.RetryAfter, Err: remote}
}

type remoteError struct {
	text     string
	sentinel error
}

func (e *remoteError) Error() string { return e.text }

// Unwrap returns the service's sentinel, if the server's error was one.
func (e *remoteError) Unwrap() error { return e.sentinel }

func unexpected(kind byte) error { return fmt.Errorf("a frame of kind %d was not expected", kind) }

// setList encodes numbers of sets: their count, then each; a count of zero stands for the list before it in the frame.
type setList struct{ last []int }

func (l *setList) append(dst []byte, list []int) []byte {
	if len(list) > 0 && slices.Equal(list, l.last) {
		return append(dst, 0)
	}
	l.last = append(l.last[:0], list...)
	dst = binary.AppendUvarint(dst, uint64(len(list)))
	for _, n := range list {
		dst = binary.AppendUvarint(dst, uint64(n))
	}
	return dst
}

// decode returns a list that is valid until the next call; its numbers are below sets.
func (l *setList) decode(d *rpcframe.Decoder, sets int) []int {
	n := d.Number(sets)
	if n == 0 {
		if len(l.last) == 0 {
			d.Fail()
		}
		return l.last
	}
	l.last = l.last[:0]
	for range n {
		l.last = append(l.last, d.Number(sets-1))
	}
	return l.last
}

// labelsEncoder writes series that share most labels with the one before, which cost a byte each then.
type labelsEncoder struct{ prev []labels.Label }

func (e *labelsEncoder) append(f []byte, lset labels.Labels) []byte {
	f = binary.AppendUvarint(f, uint64(lset.Len()))
	i := 0
	lset.Range(func(l labels.Label) {
		switch {
		case i == len(e.prev):
			e.prev = append(e.prev, labels.Label{})
			fallthrough
		case l.Name != e.prev[i].Name:
			f = rpcframe.AppendText(rpcframe.AppendText(append(f, labelNew), l.Name), l.Value)
		case l.Value != e.prev[i].Value:
			f = rpcframe.AppendText(append(f, labelNewValue), l.Value)
		default:
			f = append(f, labelSame)
		}
		e.prev[i] = l
		i++
	})
	e.prev = e.prev[:i]
	return f
}

// labelsDecoder reads what a labelsEncoder wrote into one frame.
type labelsDecoder struct {
	prev    []labels.Label // views of the frame
	builder labels.ScratchBuilder
}

func newLabelsDecoder() labelsDecoder {
	d := labelsDecoder{builder: labels.NewScratchBuilder(16)}
	d.builder.SetUnsafeAdd(true) // the builder copies the bytes when it makes the labels
	return d
}

func (l *labelsDecoder) decode(d *rpcframe.Decoder) labels.Labels {
	l.builder.Reset()
	n := d.Number(len(d.Rest()))
	for i := range n {
		code := d.Byte()
		if i == len(l.prev) {
			if code != labelNew {
				d.Fail()
			}
			l.prev = append(l.prev, labels.Label{})
		}
		at := &l.prev[i]
		switch code {
		case labelSame:
		case labelNewValue:
			at.Value = d.UnsafeText()
		case labelNew:
			at.Name = d.UnsafeText()
			at.Value = d.UnsafeText()
		default:
			d.Fail()
		}
		if d.Err() != nil {
			return labels.EmptyLabels()
		}
		l.builder.Add(at.Name, at.Value)
	}
	l.prev = l.prev[:n]
	return l.builder.Labels()
}

func appendChunk(dst []byte, m chunks.Meta, data []byte) []byte {
	dst = binary.AppendVarint(append(dst, itemChunk), m.MinTime)
	dst = binary.AppendUvarint(dst, uint64(m.MaxTime)-uint64(m.MinTime))
	dst = binary.AppendUvarint(append(dst, byte(m.Chunk.Encoding())), uint64(len(data)))
	return append(dst, data...)
}

// decodeChunk reads a chunk behind its item byte. Its data alias the frame.
func decodeChunk(d *rpcframe.Decoder) (m chunks.Meta, err error) {
	m.MinTime = d.Varint()
	m.MaxTime = int64(uint64(m.MinTime) + d.Uvarint())
	encoding := chunkenc.Encoding(d.Byte())
	data := d.Bytes(d.Number(len(d.Rest())))
	if d.Err() == nil && (m.MaxTime < m.MinTime || len(data) < chunkHeader) {
		d.Fail()
	}
	if d.Err() != nil {
		return m, d.Err()
	}
	m.Chunk, err = chunkenc.FromData(encoding, data)
	return m, err
}
