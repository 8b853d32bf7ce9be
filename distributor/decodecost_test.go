package distributor

import (
	"bytes"
	"context"
	"net/http"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/internal/errkind"
)

func TestParsingStopsAtTooManyLabels(t *testing.T) {
	w := scrape(2, 0)
	w.Timeseries[0].Labels = make([]prompb.Label, 100_000)
	for _, message := range []any{w, toFormat2(w)} {
		d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
		res := post(t, d, message)
		require.Equal(t, http.StatusBadRequest, res.Code)
		require.Contains(t, res.Body.String(), "too_many_labels")
		require.Contains(t, res.Body.String(), "more than 65536 labels")
	}
}

// canceledRequest returns a request that was canceled after its body had arrived.
func canceledRequest(t *testing.T, f format, compressed []byte) *request {
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	r := d.newRequest(f)
	t.Cleanup(r.release)
	r.begin("a", d.now())

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r.ctx, r.compressed = ctx, compressed
	return r
}

func TestCanceledRequestGetsNoMemory(t *testing.T) {
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	r := d.newRequest(format1)
	defer r.release()
	r.tenant, r.limits = &tenantState{id: "a"}, permissiveLimits()

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := r.write(ctx, func() error {
		_, err := r.Grant(1)
		require.Error(t, err)
		return err
	})
	require.ErrorIs(t, err, context.Canceled)
}

func TestCancellationStopsDecompression(t *testing.T) {
	for _, encoding := range []string{"gzip", "zstd", "x-snappy-framed"} {
		t.Run(encoding, func(t *testing.T) {
			r := canceledRequest(t, format1, bytes.Repeat(compress(t, encoding, []byte("a")), 1000))
			_, err := r.decodeContent(encoding)
			require.Equal(t, errkind.Canceled, errkind.Of(err), err)
			require.Zero(t, r.decodedBytes)
		})
	}
}

// Unknown fields need no memory. Each case puts them into one message of remote write.
func TestCancellationStopsDecoding(t *testing.T) {
	fields := bytes.Repeat([]byte{15 << 3, 0}, 100_000)
	group := slices.Concat([]byte{15<<3 | 3}, fields, []byte{15<<3 | 4})
	for name, c := range map[string]struct {
		format format
		path   []protowire.Number
	}{
		"1.0 request":  {format1, nil},
		"1.0 series":   {format1, []protowire.Number{1}},
		"1.0 label":    {format1, []protowire.Number{1, 1}},
		"1.0 sample":   {format1, []protowire.Number{1, 2}},
		"1.0 exemplar": {format1, []protowire.Number{1, 3}},
		"1.0 metadata": {format1, []protowire.Number{3}},
		"2.0 request":  {format2, nil},
		"2.0 series":   {format2, []protowire.Number{5}},
		"2.0 sample":   {format2, []protowire.Number{5, 2}},
		"2.0 exemplar": {format2, []protowire.Number{5, 4}},
		"2.0 metadata": {format2, []protowire.Number{5, 5}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, body := range [][]byte{fields, group} {
				r := canceledRequest(t, c.format, compress(t, "snappy", nest(body, c.path...)))
				err := r.decode()
				if err == nil && len(r.Labels) > 0 {
					_, _, err = r.resolver.buildLabels(0, r.labelLimits())
				}
				require.Equal(t, errkind.Canceled, errkind.Of(err), err)
			}
		})
	}
}

// The decoder does not read these fields with its general method.
func TestCancellationStopsSpecializedDecoders(t *testing.T) {
	for name, series := range map[string][]byte{
		"empty references": bytes.Repeat(nest(nil, 1), 100_000),
		"histograms":       bytes.Repeat(nest(bytes.Repeat([]byte{15 << 3, 0}, 30_000), 3), 10),
	} {
		t.Run(name, func(t *testing.T) {
			r := canceledRequest(t, format2, compress(t, "snappy", nest(series, 5)))
			require.ErrorIs(t, r.decode(), context.Canceled)
		})
	}
}

// nest wraps body in protobuf messages. The path starts with the outermost field.
func nest(body []byte, path ...protowire.Number) []byte {
	for _, number := range slices.Backward(path) {
		body = protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), body)
	}
	return body
}
