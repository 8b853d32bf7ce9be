package main

import (
	"context"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/test/e2e/client"
)

const (
	// realScrapes is the number of recorded scrapes. It is prime, so that the repeated values do not
	// form equal hours, which a rollup would store in one byte.
	realScrapes = 251
	realPause   = 200 * time.Millisecond
	// chunkOverhead is the size of a chunk's length, encoding and checksum in a chunk file.
	chunkOverhead = 7
)

// measureRealSize compares the sizes of rollup chunks and raw chunks for real metrics. It scrapes the
// servers for a minute, and repeats the values to fill a day.
func (y *years) measureRealSize(ctx context.Context) error {
	dir := filepath.Join(y.dir, "scrapes")
	recorded, err := once(dir, func() (map[string][]string, error) { return y.recordScrapes(ctx, dir) })
	if err != nil {
		return err
	}

	limits := map[time.Duration]float64{15 * time.Second: 10, time.Minute: 18}
	for _, interval := range slices.Sorted(maps.Keys(limits)) {
		var raw, rolledUp, samples, constant int
		for key, values := range recorded {
			name := key[:strings.IndexAny(key, "{ ")]
			day, err := repeatForDay(values, rollup.IsCounterName(name), interval)
			if err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
			rawBytes, rollupBytes, err := chunkSizes(name, day)
			if err != nil {
				return fmt.Errorf("%s: %w", key, err)
			}
			raw += rawBytes
			rolledUp += rollupBytes
			samples += len(day.Samples)
			if slices.Min(values) == slices.Max(values) {
				constant++
			}
		}
		percent := 100 * float64(rolledUp) / float64(raw)
		y.report.sizes.addf("%gs | %d | %d | %.2f | %.1f",
			interval.Seconds(), len(recorded), constant, float64(raw)/float64(samples), percent)
		y.report.addTarget(fmt.Sprintf("size for real metrics at %gs, %%", interval.Seconds()),
			percent, limits[interval])
	}
	return nil
}

// recordScrapes returns the values of the own metrics of Duramen and Prometheus, by series. Both
// servers handle a random number of writes and queries between two scrapes.
func (y *years) recordScrapes(ctx context.Context, dir string) (map[string][]string, error) {
	var servers []*server
	defer func() { stopAll(servers) }()
	for kind, binary := range map[string]string{rollupServer: y.binary, prometheusServer: ""} {
		s, err := start(ctx, kind, binary, filepath.Join(dir, kind), true)
		if err != nil {
			return nil, err
		}
		servers = append(servers, s)
	}

	recorded, rnd := map[string][]string{}, rand.New(rand.NewPCG(4, 0))
	for range realScrapes {
		for _, s := range servers {
			if err := exercise(ctx, s, 1+rnd.IntN(5)); err != nil {
				return nil, err
			}
			a, err := s.writer.Get(ctx, "/metrics")
			if err == nil && !a.OK() {
				err = fmt.Errorf("scrape of %s failed with status %d", s.name, a.Status)
			}
			if err != nil {
				return nil, err
			}
			for line := range strings.SplitSeq(a.Body, "\n") {
				if i := strings.LastIndexByte(line, ' '); i > 0 && line[0] != '#' {
					key := line[:i+1] + s.name
					recorded[key] = append(recorded[key], line[i+1:])
				}
			}
		}
		time.Sleep(realPause)
	}
	maps.DeleteFunc(recorded, func(_ string, values []string) bool { return len(values) != realScrapes })
	return recorded, nil
}

// exercise sends n writes and n queries to a server.
func exercise(ctx context.Context, s *server, n int) error {
	for i := range n {
		body, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
			Labels:  []prompb.Label{{Name: "__name__", Value: "up"}, {Name: "instance", Value: strconv.Itoa(i)}},
			Samples: []prompb.Sample{{Timestamp: client.Now(), Value: 1}},
		}}}).Marshal()
		if err == nil {
			err = s.push(ctx, client.V1, body)
		}
		if err == nil {
			_, err = s.query(ctx, 0, panels(time.Minute, time.Second, "sum(up)")[0].url(client.Now(), ""), false)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// repeatForDay returns a day of samples that repeats the values. A counter continues to grow, and
// keeps its precision if it has at most three decimal places.
func repeatForDay(texts []string, counter bool, interval time.Duration) (_ *daySeries, err error) {
	round := func(v float64) float64 { return math.Round(v*1000) / 1000 }
	values, short := make([]float64, len(texts)), true
	for i, text := range texts {
		if values[i], err = strconv.ParseFloat(text, 64); err != nil {
			return nil, err
		}
		short = short && values[i] == round(values[i])
	}

	day, rnd := &daySeries{}, rand.New(rand.NewPCG(5, 0))
	for i := range int(24 * time.Hour / interval) {
		v := values[i%len(values)]
		if counter {
			if v += float64(i/len(values)) * (values[len(values)-1] - values[0]); short {
				v = round(v)
			}
		}
		at := 20_000*rollup.Day + 7000 + int64(i)*interval.Milliseconds() + scrapeDelay(rnd)
		day.Samples = append(day.Samples, prompb.Sample{Timestamp: at, Value: v})
	}
	return day, nil
}

// chunkSizes returns the bytes that a series takes in the chunk files of a block and of a rollup.
func chunkSizes(name string, s *daySeries) (raw, rolledUp int, _ error) {
	encoded, err := s.encode()
	if err != nil {
		return 0, 0, err
	}
	var all []chunkenc.Iterable
	for _, c := range encoded {
		chunk, err := chunkenc.FromData(c.Encoding, c.Data)
		if err != nil {
			return 0, 0, err
		}
		all = append(all, chunk)
		raw += len(c.Data) + chunkOverhead
	}

	days, _, err := rollup.NewEncoder(time.Hour).Encode(name, storage.ChainSampleIteratorFromIterables(nil, all))
	for _, day := range days {
		rolledUp += len(day.Chunk.Bytes()) + chunkOverhead
	}
	return raw, rolledUp, err
}
