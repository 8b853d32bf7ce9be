package rpcframe

import (
	"encoding/binary"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/mem"
)

func TestCodecRoundTrip(t *testing.T) {
	for _, want := range []string{"", "x", "a longer one"} {
		sent := Frame(want)
		data, err := Codec{}.Marshal(&sent)
		require.NoError(t, err)
		var got Frame
		require.NoError(t, Codec{}.Unmarshal(data, &got))
		require.Equal(t, want, string(got))
	}
	_, err := Codec{}.Marshal("text")
	require.ErrorContains(t, err, "message has type string, expected *Frame")
	require.ErrorContains(t, Codec{}.Unmarshal(nil, new(string)), "expected *Frame")
}

func TestCodecDetectsCorruption(t *testing.T) {
	sent := Frame("some bytes")
	data, err := Codec{}.Marshal(&sent)
	require.NoError(t, err)
	whole := data.Materialize()
	for i := range whole {
		corrupt := append([]byte(nil), whole...)
		corrupt[i] ^= 4
		var got Frame
		require.ErrorIs(t, Codec{}.Unmarshal(mem.BufferSlice{mem.SliceBuffer(corrupt)}, &got), errChecksum)
		require.ErrorIs(t, Codec{}.Unmarshal(mem.BufferSlice{mem.SliceBuffer(whole[:i])}, &got), errChecksum)
	}
}

func TestDecoderReadsAppendedFields(t *testing.T) {
	frame := []byte{7}
	frame = binary.AppendUvarint(frame, math.MaxUint64)
	frame = binary.AppendVarint(frame, math.MinInt64)
	frame = binary.AppendUvarint(frame, 9)
	frame = AppendText(AppendText(frame, "copy"), "view")
	frame = append(frame, "abc"...)
	read := func(d Decoder) (all []any) {
		all = append(all, d.Byte(), d.Uvarint(), d.Varint(), d.Number(9), d.Text(), d.UnsafeText(), string(d.Bytes(2)),
			string(d.Rest()))
		if err := d.Err(); err != nil {
			return []any{err, d.Rest(), d.More(), d.Number(9), d.Text(), d.UnsafeText(), d.Byte()}
		}
		return all
	}
	require.Equal(t, []any{byte(7), uint64(math.MaxUint64), int64(math.MinInt64), 9, "copy", "view", "ab", "c"},
		read(NewDecoder(frame)))
	for n := range len(frame) - 1 {
		require.Equal(t, []any{ErrMalformed, []byte(nil), false, 0, "", "", byte(0)}, read(NewDecoder(frame[:n])),
			"truncated at %d", n)
	}
}

func TestNumberRejectsValueAboveLimit(t *testing.T) {
	d := NewDecoder(binary.AppendUvarint(nil, 10))
	require.Zero(t, d.Number(9))
	require.ErrorIs(t, d.Err(), ErrMalformed)
	require.False(t, d.More())
}
