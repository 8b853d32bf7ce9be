package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/querier/engine"
)

// maxGapsPerResponse limits the warnings that a gapWriter adds.
const maxGapsPerResponse = 10

// withGaps ensures that the responses of a Prometheus handler list the gaps of their query. The handlers return
// only 10 random warnings. next must write an uncompressed response in one call.
func withGaps(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if query, ok := r.Context().Value(queryKey{}).(*engine.Query); ok {
			w = gapWriter{w, query}
		}
		next.ServeHTTP(w, r)
	})
}

// gapWriter adds the omitted gaps of a query to the warnings of its JSON response.
type gapWriter struct {
	http.ResponseWriter

	query *engine.Query
}

func (w gapWriter) Write(body []byte) (int, error) {
	complete, err := addGaps(body, w.query.Gaps())
	if err == nil {
		// The compressor delays the header. A known length saves the chunked encoding and its last system call.
		w.Header().Set("Content-Length", strconv.Itoa(len(complete)))
		_, err = w.ResponseWriter.Write(complete)
	}
	if err != nil {
		return 0, err
	}
	return len(body), nil
}

// addGaps decodes body only if it lacks a gap, because a lost range can affect large queries for months.
func addGaps(body []byte, gaps []string) ([]byte, error) {
	var omitted []string
	for _, gap := range gaps[:min(len(gaps), maxGapsPerResponse)] {
		if quoted, err := json.Marshal(gap); err != nil || !bytes.Contains(body, quoted) {
			omitted = append(omitted, gap)
		}
	}
	if len(omitted) == 0 {
		return body, nil
	}

	response := v1.Response{Data: new(json.RawMessage)}
	if err := json.Unmarshal(body, &response); err != nil {
		return nil, fmt.Errorf("add warnings to the response: %w", err)
	}
	response.Warnings = slices.Concat(omitted, response.Warnings)
	return json.Marshal(response)
}
