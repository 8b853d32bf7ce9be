package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// export is the same set of samples in two files.
type export struct {
	jsonLines, openMetrics string // paths; the JSON lines are in the export format of VictoriaMetrics
	samples                int
	start, end             time.Time // end is exclusive
}

// writeExport writes 2 hours of every 8th series to files in dir. The samples fit into one block,
// because promtool parses its whole input again for each block.
func writeExport(dir string, in inputs) (export, error) {
	const samplesPerSeries = readRangeMs / scrapeMs
	endMs := oldEnd() + scrapeMs
	e := export{
		jsonLines: filepath.Join(dir, "export.jsonl"), openMetrics: filepath.Join(dir, "export.txt"),
		start: time.UnixMilli(endMs - readRangeMs).UTC(), end: time.UnixMilli(endMs).UTC(),
	}

	var lines, text bytes.Buffer
	all := in.floatSeries()
	for i := 0; i < len(all); i += 8 {
		line := struct {
			Metric     map[string]string `json:"metric"`
			Values     []float64         `json:"values"`
			Timestamps []int64           `json:"timestamps"`
		}{Metric: map[string]string{}}
		for _, l := range all[i].labels {
			line.Metric[l.Name] = l.Value
		}

		name := formatSeries(all[i].labels)
		for k := range int64(samplesPerSeries) {
			ms, value := e.start.UnixMilli()+k*scrapeMs, all[i].value()
			line.Timestamps = append(line.Timestamps, ms)
			line.Values = append(line.Values, value)
			fmt.Fprintf(&text, "%s %g %d\n", name, value, ms/1000)
		}
		if err := json.NewEncoder(&lines).Encode(line); err != nil {
			return export{}, err
		}
		e.samples += samplesPerSeries
	}
	text.WriteString("# EOF\n")

	return e, errors.Join(
		os.WriteFile(e.jsonLines, lines.Bytes(), 0o644), os.WriteFile(e.openMetrics, text.Bytes(), 0o644))
}
