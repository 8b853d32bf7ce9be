package otlp

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/go-json-experiment/json/jsontext"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/distributor/ingest/protocost"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// outputGrowth is the memory of the output buffer, as a multiple of its length.
const outputGrowth = 2

// transcoder converts an export request from JSON to protobuf, token by token. It follows the rules of protojson,
// ignores unknown fields, and reads IDs as hexadecimal.
//
// The JSON decoder of pdata is not used, because no scan can predict its memory. After a value of the
// wrong type, it continues at the next byte, even inside a string.
type transcoder struct {
	request  *remotewrite.Request
	body     []byte
	input    bytes.Buffer // holds body; the decoder reads a Buffer without a copy
	charged  int          // the length of out at the last charge
	limitErr error        // the error of a failed charge
	objects  int
	ignored  int // number of timestamps in unknown fields

	decoder  *jsontext.Decoder
	out      []byte
	unquoted []byte
}

//nolint:gochecknoglobals // It only recycles memory.
var transcoders = sync.Pool{New: func() any { return &transcoder{decoder: new(jsontext.Decoder)} }}

// newTranscoder returns a transcoder that charges its memory to r. The caller must call release.
func newTranscoder(r *remotewrite.Request) *transcoder {
	t, _ := transcoders.Get().(*transcoder)
	t.request = r
	return t
}

func (t *transcoder) release() {
	*t = transcoder{decoder: t.decoder, out: t.out[:0], unquoted: t.unquoted}
	t.decoder.Reset(&t.input)
	if cap(t.out) <= maxPooledBytes {
		transcoders.Put(t)
	}
}

// transcode returns body as protobuf. The result is valid until release.
func (t *transcoder) transcode(body []byte) ([]byte, error) {
	t.body, t.input = body, *bytes.NewBuffer(body)
	t.decoder.Reset(&t.input, jsontext.AllowDuplicateNames(true)) // object finds the duplicates of known fields.

	err := t.object(jsonRequest(), 1)
	if err == nil {
		if _, err = t.decoder.ReadToken(); errors.Is(err, io.EOF) {
			err = nil
		} else if err == nil {
			err = t.errorf("unexpected value after the request")
		}
	}
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok && syntax.Err != nil {
		err = fmt.Errorf("%s: %w", t.position(syntax.ByteOffset+1), syntax.Err)
	}
	switch {
	case t.limitErr != nil:
		return nil, t.limitErr
	case errors.Is(err, io.EOF):
		return nil, undecodable(io.ErrUnexpectedEOF)
	case err != nil:
		return nil, undecodable(err)
	}

	// The specification requires that unknown fields are ignored, even if they contain data.
	if t.ignored > 0 {
		t.request.Warn(warningUnknownFields, func() string {
			return fmt.Sprintf("%d data points or exemplars are in unknown fields; check the spelling of fields "+
				"such as scopeMetrics and dataPoints", t.ignored)
		})
	}
	return t.out, nil
}

// object appends the fields of the next value, which must be an object.
func (t *transcoder) object(m *jsonMessage, depth int) error {
	if err := t.open('{', "an object"); err != nil {
		return err
	}
	if depth > protocost.MaxDepth {
		return t.errorf("JSON objects are nested more than %d levels deep", protocost.MaxDepth)
	}
	t.objects++
	if err := protocost.CheckExpansion(int(t.decoder.InputOffset()), t.objects*messageBytes/2); err != nil {
		return err
	}

	var seen, oneofs uint64
	for t.decoder.PeekKind() != '}' {
		quoted, err := t.decoder.ReadValue()
		if err != nil {
			return err
		}
		name := t.unquote(quoted)
		f := m.field(name)
		switch {
		case f == nil:
			err = t.skip(name)
		case seen&f.bit != 0:
			return t.errorf("duplicate field %q", f.jsonName)
		case t.decoder.PeekKind() == 'n':
			seen |= f.bit
			_, err = t.decoder.ReadToken()
		case oneofs&f.oneof != 0:
			return t.errorf("field %q is an alternative to a field that is already set", f.jsonName)
		case f.isList:
			seen |= f.bit
			err = t.list(f, depth)
		default:
			seen, oneofs = seen|f.bit, oneofs|f.oneof
			err = t.field(f, depth)
		}
		if err != nil {
			return err
		}
	}
	_, err := t.decoder.ReadToken()
	return err
}

// list appends the elements of the next value, which must be an array. It packs numbers.
func (t *transcoder) list(f *jsonField, depth int) (err error) {
	if err := t.open('[', "an array"); err != nil {
		return err
	}
	packed, from := f.wireType != protowire.BytesType, 0
	if packed {
		t.out, from = beginField(t.out, f.number)
	}
	for t.decoder.PeekKind() != ']' {
		if packed {
			err = t.scalar(f)
		} else {
			err = t.field(f, depth)
		}
		if err != nil {
			return err
		}
	}
	if packed {
		t.out = endField(t.out, from)
	}
	_, err = t.decoder.ReadToken()
	return err
}

// field appends the next value with its tag.
func (t *transcoder) field(f *jsonField, depth int) (err error) {
	if f.wireType != protowire.BytesType {
		t.out = protowire.AppendTag(t.out, f.number, f.wireType)
		return t.scalar(f)
	}

	var from int
	t.out, from = beginField(t.out, f.number)
	if f.message != nil {
		err = t.object(f.message, depth+1)
	} else {
		err = t.scalar(f)
	}
	if err != nil {
		return err
	}
	t.out = endField(t.out, from)
	return t.charge()
}

// scalar appends the next value without a tag or a length.
func (t *transcoder) scalar(f *jsonField) error {
	value, err := t.decoder.ReadValue()
	if err != nil {
		return err
	}
	if len(value) > protocost.MaxFieldBytes {
		return t.errorf("a JSON value has more than %d bytes", protocost.MaxFieldBytes)
	}

	text, isString := []byte(value), value[0] == '"'
	if isString {
		text = t.unquote(value)
	}
	var ok bool
	if t.out, ok = appendScalar(t.out, f, text, isString); !ok {
		return t.errorf("invalid value for %s field %s: %.200s", f.kind, f.jsonName, []byte(value))
	}
	return t.charge()
}

// skip reads the value of an unknown field, and counts the data points and exemplars in it.
func (t *transcoder) skip(name []byte) error {
	const jsonName, protoName = "timeUnixNano", "time_unix_nano"
	if string(name) == jsonName || string(name) == protoName {
		t.ignored++
	}
	value, err := t.decoder.ReadValue()
	if err != nil {
		return err
	}
	t.ignored += countKeys(value, `"`+jsonName+`"`) + countKeys(value, `"`+protoName+`"`)
	return t.charge()
}

// open reads the first token of an object or an array.
func (t *transcoder) open(kind jsontext.Kind, description string) error {
	token, err := t.decoder.ReadToken()
	if err == nil && token.Kind() != kind {
		return t.errorf("unexpected token %s; must be %s", token.Kind(), description)
	}
	return err
}

// unquote returns the text of a valid JSON string. The result is valid until the next call. An oversized string
// keeps its escapes, because it can only be the name of an unknown field.
func (t *transcoder) unquote(quoted []byte) []byte {
	if bytes.IndexByte(quoted, '\\') < 0 || len(quoted) > protocost.MaxFieldBytes {
		return quoted[1 : len(quoted)-1]
	}
	t.unquoted, _ = jsontext.AppendUnquote(t.unquoted[:0], quoted)
	return t.unquoted
}

// charge charges the growth of the output. It always charges a byte, because a charge detects a cancellation.
func (t *transcoder) charge() error {
	t.limitErr = t.request.Charge(outputGrowth*(len(t.out)-t.charged) + 1)
	t.charged = len(t.out)
	return t.limitErr
}

// errorf returns an error about the token that was read last.
func (t *transcoder) errorf(format string, args ...any) error {
	return fmt.Errorf("%s: %s", t.position(t.decoder.InputOffset()), fmt.Sprintf(format, args...))
}

// position describes the byte before an offset.
func (t *transcoder) position(offset int64) string {
	read := t.body[:min(offset, int64(len(t.body)))]
	line, column := bytes.Count(read, []byte("\n"))+1, len(read)-1-bytes.LastIndexByte(read, '\n')
	return fmt.Sprintf("line %d, column %d", line, column)
}

// countKeys returns how often a quoted name is the key of an object in valid JSON.
func countKeys(value []byte, name string) (n int) {
	for {
		_, rest, found := bytes.Cut(value, []byte(name))
		if !found {
			return n
		}
		if value = bytes.TrimLeft(rest, " \t\r\n"); bytes.HasPrefix(value, []byte(":")) {
			n++
		}
	}
}
