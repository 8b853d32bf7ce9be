package otlp

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/internal/errkind"
)

// GRPCPath is the HTTP/2 path of the only method of OTLP/gRPC for metrics.
const GRPCPath = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export"

const (
	grpcType = "application/grpc"
	// prefixBytes is the size of the prefix of a gRPC message: a compression flag and a 32-bit length.
	prefixBytes = 5
)

// ServeGRPC serves OTLP/gRPC. A unary call is an HTTP/2 request with one message in each direction,
// so it is served by an ordinary route, with the tokens, TLS and limits of all other routes. See
// https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md for the format.
func (rc *Receiver) ServeGRPC(w http.ResponseWriter, req *http.Request) {
	response, err := rc.export(w, req, distributor.Upload{
		Format:  "otlp_grpc",
		Unframe: func(body []byte) ([]byte, string, error) { return unframe(body, req.Header.Get("Grpc-Encoding")) },
	}, false)
	if err != nil {
		distributor.RespondError(w, err)
		return
	}

	w.Header().Set("Content-Type", grpcType)
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	// A write error means that the client has disconnected.
	_, _ = w.Write(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(response))), response...))
}

// unframe returns the message of a unary call and its content encoding.
func unframe(body []byte, encoding string) ([]byte, string, error) {
	if len(body) < prefixBytes || body[0] > 1 || int(binary.BigEndian.Uint32(body[1:])) != len(body)-prefixBytes {
		return nil, "", errkind.New(errkind.Invalid, "request body is not exactly one gRPC message")
	}
	switch {
	case body[0] == 0:
		encoding = ""
	case encoding == "snappy": // In gRPC, this name means the framed format.
		encoding = "x-snappy-framed"
	}
	return body[prefixBytes:], encoding, nil
}

// WriteGRPCError sends an error of OTLP/gRPC as a response that has only trailers. It is an
// httpserver.ErrorWriter. The header Retry-After becomes a RetryInfo detail.
func WriteGRPCError(w http.ResponseWriter, req *http.Request, httpStatus int, message string) {
	if req.ProtoMajor < 2 { // The client is not a gRPC client, and would mistake status 200 for a success.
		http.Error(w, message, httpStatus)
		return
	}

	h, s := w.Header(), newStatus(httpStatus, message)
	if seconds, err := strconv.Atoi(h.Get("Retry-After")); err == nil {
		// Both calls fail only for the code OK or for invalid UTF-8, which newStatus does not return.
		s, _ = s.WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(time.Duration(seconds) * time.Second)})
		details, _ := proto.Marshal(s.Proto())
		h.Set("Grpc-Status-Details-Bin", base64.RawStdEncoding.EncodeToString(details))
	}
	h.Set("Content-Type", grpcType)
	h.Set("Grpc-Status", strconv.Itoa(int(s.Code())))
	h.Set("Grpc-Message", escapeMessage(s.Message()))
	w.WriteHeader(http.StatusOK)
}

// escapeMessage percent-encodes only the bytes that gRPC requires. The client for Node.js does not decode
// other characters, such as commas.
func escapeMessage(message string) string {
	var escaped []byte
	for _, c := range []byte(message) {
		if c < ' ' || c > '~' || c == '%' {
			escaped = fmt.Appendf(escaped, "%%%02X", c)
		} else {
			escaped = append(escaped, c)
		}
	}
	return string(escaped)
}
