package distributor

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// EndpointHint completes the error for a body that may be in another protocol.
const EndpointHint = "if the client uses another protocol, send remote write to /api/v1/push, OTLP to " +
	"/otlp/v1/metrics, Prometheus text to /api/v1/import/prometheus, and Influx line protocol to /write"

// withEndpointHint adds EndpointHint to an error about the format of a request.
func withEndpointHint(err error) error {
	if kind := errkind.Of(err); err != nil && (kind == errkind.Invalid || kind == errkind.UnsupportedMedia) {
		return fmt.Errorf("%w; %s", err, EndpointHint)
	}
	return err
}

// rejectRemoteWrite returns an error if the headers identify remote write. A decoder cannot always
// detect this mistake: remote write 2.0 is also a valid OTLP message without metrics.
func rejectRemoteWrite(h http.Header) error {
	if h.Get("X-Prometheus-Remote-Write-Version") != "" ||
		strings.Contains(h.Get("Content-Type"), remotewrite.Message2) {
		return errkind.New(errkind.Invalid, "this endpoint does not accept remote write")
	}
	return nil
}
