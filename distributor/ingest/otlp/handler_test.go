package otlp

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func TestHTTPErrorsAreStatusMessages(t *testing.T) {
	for contentType, unmarshal := range map[string]func([]byte, proto.Message) error{
		protobufType: proto.Unmarshal, jsonType + "; charset=utf-8": protojson.Unmarshal, "": protojson.Unmarshal,
	} {
		for status, want := range map[int]struct {
			status int
			code   codes.Code
		}{
			400: {400, codes.InvalidArgument}, 401: {401, codes.Unauthenticated}, 403: {403, codes.PermissionDenied},
			413: {413, codes.InvalidArgument}, 429: {429, codes.Unavailable}, 500: {503, codes.Unavailable},
			404: {404, codes.Unimplemented},
		} {
			w, req := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil)
			req.Header.Set("Content-Type", contentType)
			WriteHTTPError(w, req, status, "\xffx"+strings.Repeat("é", 1000))

			var got spb.Status
			require.NoError(t, unmarshal(w.Body.Bytes(), &got))
			require.Equal(t, want.status, w.Code)
			require.EqualValues(t, want.code, got.GetCode())
			require.Equal(t, "x"+strings.Repeat("é", 511), got.GetMessage())
		}
	}
}

func TestGRPCErrorMessage(t *testing.T) {
	w, req := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil)
	req.ProtoMajor = 2
	WriteGRPCError(w, req, http.StatusBadRequest, "a/b, c; 5%\né")
	require.Equal(t, "a/b, c; 5%25%0A%C3%A9", w.Header().Get("Grpc-Message"))
}

func TestExplain(t *testing.T) {
	explainDuplicate := func(example string, s summary) (int, string) {
		return explain(&distributor.WriteResult{
			Sent:     distributor.Counts{Floats: 20},
			Rejected: []distributor.Rejection{{Reason: ingesterapi.ReasonDuplicate, Samples: 12, Example: example}},

			RejectedSeries: []int32{2, 0, 1},
		}, s)
	}
	points, message := explainDuplicate(`{__name__="a"}`, summary{pointOf: []int32{0, 1, 1}, anonymous: true})
	require.Equal(t, 2, points)
	require.Contains(t, message, instanceAttribute)

	s := summary{skipped: 10, pointOf: []int32{0, 1, noPoint}, anonymous: true}
	points, message = explainDuplicate(`{__name__="a", instance="b"}`, s)
	require.Equal(t, 12, points)
	require.NotContains(t, message, instanceAttribute)
}

func FuzzUnframe(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x00\x01a"))
	f.Add([]byte("\x01\x00\x00\x00\x01ab"))
	f.Fuzz(func(t *testing.T, body []byte) {
		if message, encoding, err := unframe(body, "gzip"); err == nil {
			require.Equal(t, body[prefixBytes:], message)
			require.Len(t, message, int(body[4])|int(body[3])<<8|int(body[2])<<16)
			require.Equal(t, body[0] == 1, encoding == "gzip")
		}
	})
}
