// Package seriesrpc implements the gRPC protocol that queriers use to read from ingesters and
// store-gateways. A server streams series labels in merge order and sends chunks either with the
// series or on demand. Small results, such as label names, are sent as one gob-encoded value. Every
// response marks its own end, so a truncated response is always an error.
//
// The entry points are Client and Select on the querier side, and Server on the other side.
// Packages ingester/rpc and storegateway define the two services that use the protocol.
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
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// Service describes a gRPC service that streams series with this package's protocol. A client and
// its server must be configured with the same Service value.
type Service struct {
	// Name is the gRPC service name. Each protocol version uses a different name.
	Name string
	// Unreachable is wrapped by the errors for servers that sent no response or an incomplete one.
	// These errors have kind Unavailable.
	Unreachable error
	// Sentinel is an optional error that is preserved across the network. If a server error wraps
	// it, the client error wraps it too.
	Sentinel error
	// ReusesStreams makes clients run their calls on reused streams. The servers must use package streamreuse.
	ReusesStreams bool
	// Tier is the wait reason that is recorded while a query waits for this service.
	Tier readcost.WaitReason
	// NewChunk wraps the data of a received chunk. It defaults to chunkenc.FromData.
	NewChunk func(chunkenc.Encoding, []byte) (chunkenc.Chunk, error)
}

// Types of the frames (messages) that the server sends. The type is the first byte of each frame.
// Frames from the client are plain JSON without a type byte: first a request, then commands. The
// request can also be a BinaryRequest.
const (
	frameOpened    = 1 // An Opened header as JSON.
	frameSeries    = 2 // A sequence of items, as listed below.
	frameValue     = 3 // Part of a gob-encoded value. The final part has type frameLastValue.
	frameLastValue = 4
	frameError     = 5 // A wireError as JSON. It is always the last frame.

	frameOpenedBinary = 6 // Replaces frameOpened in the response to a BinaryRequest.
)

// A response that streams series (frameSeries) is encoded as a sequence of items, such as label
// sets and chunks. These constants are the values of an item's first byte, which identifies its
// type.
const (
	itemSeries    = 1 // A label set, and the sets for which it is the next series.
	itemEnd       = 2 // End of a set, with its series count and warnings.
	itemReading   = 3 // Confirms the client's latest seek command.
	itemChunks    = 4 // Set and index of the series whose chunks follow.
	itemChunk     = 5
	itemChunksEnd = 6 // End of the chunks of a series, with their count.
)

// Label encodings. Each label is encoded relative to the label at the same position in the previous
// series of the frame.
const (
	labelSame     = 0
	labelNewValue = 1
	labelNew      = 2
)

// chunkHeader is the minimum size of a chunk in bytes. All chunk decoders read this many bytes
// without a bounds check: a two-byte sample count, followed by flags or the start of the first
// sample.
const chunkHeader = 3

// BinaryRequest is a request in an encoding that its service defines. The server decodes it with
// encoding.BinaryUnmarshaler, and responds with frameOpenedBinary.
type BinaryRequest []byte

// binaryMark precedes a BinaryRequest in its frame. JSON never starts with this byte.
const binaryMark = 0

// ChunkMode specifies whether and when a server sends the chunks of the selected series.
type ChunkMode int

// These modes select when the server sends the chunks of a series.
//   - NoChunks sends only labels, for listing series.
//   - ChunksAtOnce sends each series together with all of its chunks. A failed call cannot fail
//     over to another server.
//   - ChunksLater sends chunks when the client reads them. The client may read the series in any
//     order, but sorted order is the most efficient.
const (
	NoChunks ChunkMode = iota
	ChunksAtOnce
	ChunksLater
)

// command is a control message from the client to the server during a series query. In the first
// command, the Chunks field selects when the server sends chunk data. In ChunksLater mode, further
// commands make the server skip to one series, which the Set and Series fields identify.
type command struct {
	Chunks ChunkMode `json:"chunks,omitempty"`
	Set    int       `json:"set,omitempty"`
	Series int       `json:"series,omitempty"`
	// ReadAhead is valid in the first command. It allows the server to send chunks before the first
	// seek command, which saves a round trip. The server does so only if all series fit in its
	// first frame, and their chunks fit in the flow control window.
	ReadAhead bool `json:"read_ahead,omitempty"`
}

// wireError is the JSON encoding of a server error.
type wireError struct {
	Kind       string        `json:"kind"`
	RetryAfter time.Duration `json:"retry_after,omitempty"`
	Sentinel   bool          `json:"sentinel,omitempty"`
	Text       string        `json:"text"`
}

func (s *Service) encodeError(err error) wireError {
	return wireError{
		Kind: errkind.Of(err).String(), RetryAfter: errkind.RetryAfter(err), Text: err.Error(),
		Sentinel: s.Sentinel != nil && errors.Is(err, s.Sentinel),
	}
}

// decodeError reconstructs a server's error from its wire encoding.
func (s *Service) decodeError(e wireError) error {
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

// Unwrap lets errors.Is recognize one particular error, Service.Sentinel, across an RPC. It returns
// that error if the original error on the server wrapped it, and nil otherwise.
func (e *remoteError) Unwrap() error { return e.sentinel }

func unexpectedFrame(kind byte) error {
	return fmt.Errorf("unexpected frame type %d in the gRPC response", kind)
}

// setList encodes and decodes the list of series sets in which a series appears, for responses that
// carry several series sets. The encoding is a count followed by the number of each set. A count of
// zero means "the same list as the previous series in this message".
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

// decode reads the indexes of the series sets to which one series in a query response belongs. Each
// index must be less than the sets argument. The result is valid until the next call.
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

// labelsEncoder encodes label sets relative to the previous one. An unchanged label takes one byte.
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

// labelsDecoder decodes the label sets in one gRPC message. It is the counterpart of labelsEncoder.
type labelsDecoder struct {
	prev    []labels.Label // The strings alias the frame.
	builder labels.ScratchBuilder
}

func newLabelsDecoder() labelsDecoder {
	d := labelsDecoder{builder: labels.NewScratchBuilder(16)}
	d.builder.SetUnsafeAdd(true) // Safe, because the builder copies the strings when it builds the labels.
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

// decodeChunk decodes the time range, encoding and data of one chunk from a server response. The
// caller must already have read the itemChunk tag that precedes them. The returned chunk shares
// memory with the decoder's buffer.
func (s *Service) decodeChunk(d *rpcframe.Decoder) (m chunks.Meta, err error) {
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
	if s.NewChunk != nil {
		m.Chunk, err = s.NewChunk(encoding, data)
	} else {
		m.Chunk, err = chunkenc.FromData(encoding, data)
	}
	return m, err
}
