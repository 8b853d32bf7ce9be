package protocost

import (
	"bytes"
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/internal/errkind"
)

// tree returns a type whose field 1 is another tree, and whose field 2 is a packed list of varints.
func tree() *Type {
	t := &Type{Bytes: 100}
	t.Fields = []*Type{1: t, 2: {Varints: true}}
	return t
}

func field(number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), value)
}

func nested(depth int) (b []byte) {
	for range depth - 1 {
		b = field(1, b)
	}
	return b
}

func estimate(b []byte) (total int, err error) {
	m := Meter{Charge: func(n int) error { total += n; return nil }}
	err = m.Admit(b, tree())
	return total, err
}

func TestFailedChargeEndsTheReading(t *testing.T) {
	malformedAtEnd := append(bytes.Repeat(field(3, make([]byte, 100)), 10_000), 0xff)
	m := Meter{Charge: func(int) error { return context.Canceled }}
	require.ErrorIs(t, m.Admit(malformedAtEnd, tree()), context.Canceled)
}

func TestEstimate(t *testing.T) {
	for want, b := range map[int][]byte{
		100:            nil,
		100 * MaxDepth: nested(MaxDepth),
		100 + 3*16:     field(2, []byte{1, 2, 3}),
		100 + 16 + 3:   field(3, []byte("abc")),
		100 + 16:       {4 << 3, 1},
	} {
		got, err := estimate(b)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestEstimateRejects(t *testing.T) {
	for want, b := range map[string][]byte{
		"more than 32 levels":     nested(MaxDepth + 1),
		"too many empty elements": bytes.Repeat(field(1, nil), 20_000),
		"the maximum is":          field(3, make([]byte, MaxFieldBytes+1)),
		"unexpected EOF":          field(1, []byte{3<<3 | 2, 5}),
		"invalid protobuf field":  protowire.AppendTag(nil, 9, protowire.StartGroupType),
	} {
		_, err := estimate(b)
		require.ErrorContains(t, err, want)
		require.Equal(t, errkind.Invalid, errkind.Of(err))
	}
}
