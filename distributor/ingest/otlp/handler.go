// Package otlp receives metrics by the OpenTelemetry protocol, over HTTP and gRPC.
//
// JSON is first transcoded to protobuf (json.go). A scan finds the data points whose labels are cached
// (scan.go), and reads their values (values.go). The other points are checked and decoded (decode.go),
// filtered (filter.go), and passed to Prometheus' converter (convert.go), whose labels are then cached (cached.go).
//
// Names and labels are therefore those of Prometheus, plus the labels that keep streams apart
// (identity.go). Streams that still merge are reported by package collision. See
// https://opentelemetry.io/docs/specs/otlp/ for the protocol.
package otlp

import (
	"fmt"
	"mime"
	"net/http"
	"strings"

	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

const (
	protobufType = "application/x-protobuf"
	jsonType     = "application/json"
)

// Receiver serves OTLP export requests. The request context must carry the tenant ID. Its handlers
// send errors as plain text, so their routes must use WriteHTTPError and WriteGRPCError.
type Receiver struct {
	distributor *distributor.Distributor
	limits      tenant.LimitsSource
}

// NewReceiver returns a Receiver that writes to d.
func NewReceiver(d *distributor.Distributor, limits tenant.LimitsSource) *Receiver {
	return &Receiver{d, limits}
}

// ServeHTTP serves OTLP/HTTP. It responds in the encoding of the request, protobuf or JSON.
func (rc *Receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	media := mediaType(req)
	if media != protobufType && media != jsonType {
		w.Header().Set("Accept", protobufType+", "+jsonType)
		distributor.RespondError(w, errkind.New(errkind.UnsupportedMedia,
			"Content-Type %.100q is not supported; use %s or %s; %s", media, protobufType, jsonType,
			distributor.EndpointHint))
		return
	}

	response, err := rc.export(w, req, distributor.Upload{Format: "otlp_http"}, media == jsonType)
	if err != nil {
		distributor.RespondError(w, err)
		return
	}
	w.Header().Set("Content-Type", media)
	_, _ = w.Write(response) // An error means that the client has disconnected.
}

// export stores the metrics of a request and returns the encoded ExportMetricsServiceResponse.
func (rc *Receiver) export(
	w http.ResponseWriter, req *http.Request, u distributor.Upload, isJSON bool,
) ([]byte, error) {
	var s summary
	u.TimeUnit = "nanoseconds"
	u.ListRejected = true
	u.Convert = func(in distributor.Input, r *remotewrite.Request) (err error) {
		s, err = convert(req.Context(), in, isJSON, settingsOf(rc.limits.For(in.Tenant)), r)
		return err
	}
	result, err := rc.distributor.WriteHTTP(w, req, u)
	if err != nil {
		return nil, err
	}

	response := pmetricotlp.NewExportResponse()
	if len(result.Rejected)+len(result.Warnings) > 0 {
		points, message := explain(&result, s)
		response.PartialSuccess().SetRejectedDataPoints(int64(points))
		response.PartialSuccess().SetErrorMessage(message)
	}
	if isJSON {
		return response.MarshalJSON()
	}
	return response.MarshalProto()
}

// explain returns the fields of a partial success. A message without rejected points is a warning.
func explain(result *distributor.WriteResult, s summary) (points int, message string) {
	advise := false
	for _, r := range result.Rejected {
		advise = advise || s.anonymous && r.Superseded() && !strings.Contains(r.Example, " instance=")
	}
	message = result.Explain()
	for _, w := range result.Warnings {
		message += w.Reason + ": " + w.Text + "\n"
		advise = advise && w.Reason != ingesterapi.WarningMergedStreams // The warning has the same advice.
	}
	if advise {
		message += fmt.Sprintf("several senders may be writing the same series; give each sender its own "+
			"resource attribute %s", instanceAttribute)
	}
	return s.rejectedPoints(result.RejectedSeries), strings.ToValidUTF8(strings.TrimSpace(message), "")
}

// WriteHTTPError sends an error of OTLP/HTTP as a google.rpc.Status message. It is an
// httpserver.ErrorWriter. All server errors become 503, because clients do not retry on 500.
func WriteHTTPError(w http.ResponseWriter, req *http.Request, httpStatus int, message string) {
	media, marshal := protobufType, proto.Marshal
	if mediaType(req) != protobufType { // A request without a known type probably comes from a person.
		media, marshal = jsonType, protojson.Marshal
	}
	body, _ := marshal(newStatus(httpStatus, message).Proto()) // Encoding fails only for invalid UTF-8.

	if httpStatus >= http.StatusInternalServerError {
		httpStatus = http.StatusServiceUnavailable
	}
	w.Header().Set("Content-Type", media)
	w.WriteHeader(httpStatus)
	_, _ = w.Write(body) // An error means that the client has disconnected.
}

// newStatus converts an HTTP error. OTLP clients retry if the code is Unavailable.
func newStatus(httpStatus int, message string) *status.Status {
	code := codes.InvalidArgument
	switch {
	case httpStatus == http.StatusUnauthorized:
		code = codes.Unauthenticated
	case httpStatus == http.StatusForbidden:
		code = codes.PermissionDenied
	case httpStatus == http.StatusNotFound:
		code = codes.Unimplemented
	case httpStatus == http.StatusTooManyRequests || httpStatus >= http.StatusInternalServerError:
		code = codes.Unavailable
	}
	// gRPC sends the message twice in its trailers, which most clients limit to 8 KiB.
	const maxMessageBytes = 1 << 10
	return status.New(code, strings.ToValidUTF8(message[:min(len(message), maxMessageBytes)], ""))
}

// mediaType returns the request's content type without parameters, or "" if it is invalid.
func mediaType(req *http.Request) string {
	media := req.Header.Get("Content-Type")
	if media != protobufType && media != jsonType {
		media, _, _ = mime.ParseMediaType(media)
	}
	return media
}
