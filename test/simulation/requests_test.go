package simulation

import (
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/prompb"
)

const (
	tenantID = "team"
	// deleteSeries is a path that needs a selector at its end.
	deleteSeries = "/prometheus/api/v1/admin/tsdb/delete_series?match[]="
	// history is longer than any scenario.
	history = 24 * time.Hour
)

// reader returns the samples of a metric in a window that ends now, and the warnings of the response.
type reader func(p *process, metric string, window time.Duration) (model.Matrix, []string, error)

// readEnd allows for the timestamps of several writes in one millisecond.
func readEnd() model.Time { return model.Now().Add(time.Second) }

func (p *process) query(metric string, window time.Duration) (model.Matrix, []string, error) {
	body, err := p.get(fmt.Sprintf("/prometheus/api/v1/query?query=%s[%s]&time=%s", metric, window, readEnd()))
	var response struct {
		Data     struct{ Result model.Matrix }
		Warnings []string
	}
	if err == nil {
		err = json.Unmarshal(body, &response)
	}
	return response.Data.Result, response.Warnings, err
}

func (p *process) remoteRead(metric string, window time.Duration) (result model.Matrix, _ []string, err error) {
	body, err := p.postProtobuf("/prometheus/api/v1/read", &prompb.ReadRequest{Queries: []*prompb.Query{{
		StartTimestampMs: int64(readEnd().Add(-window)), EndTimestampMs: int64(readEnd()),
		Matchers: []*prompb.LabelMatcher{{Name: model.MetricNameLabel, Value: metric}},
	}}})
	if err == nil {
		body, err = snappy.Decode(nil, body)
	}
	var response prompb.ReadResponse
	if err == nil {
		err = response.Unmarshal(body)
	}
	if err != nil {
		return nil, nil, err
	}

	for _, series := range response.Results[0].Timeseries {
		var stream model.SampleStream
		for _, s := range series.Samples {
			stream.Values = append(stream.Values,
				model.SamplePair{Timestamp: model.Time(s.Timestamp), Value: model.SampleValue(s.Value)})
		}
		result = append(result, &stream)
	}
	return result, nil, nil
}

func (p *process) push(series ...prompb.TimeSeries) error {
	_, err := p.postProtobuf("/api/v1/push", &prompb.WriteRequest{Timeseries: series})
	return err
}

func (p *process) postProtobuf(path string, message interface{ Marshal() ([]byte, error) }) ([]byte, error) {
	body, err := message.Marshal()
	if err != nil {
		return nil, err
	}
	return p.call(http.MethodPost, path, snappy.Encode(nil, body),
		"Content-Encoding", "snappy", "Content-Type", "application/x-protobuf")
}

// sample returns a series with one sample. The labels are sorted pairs of a name and a value.
func sample(metric string, t model.Time, value float64, labels ...string) prompb.TimeSeries {
	s := prompb.TimeSeries{
		Labels:  []prompb.Label{{Name: model.MetricNameLabel, Value: metric}},
		Samples: []prompb.Sample{{Timestamp: int64(t), Value: value}},
	}
	for i := 0; i < len(labels); i += 2 {
		s.Labels = append(s.Labels, prompb.Label{Name: labels[i], Value: labels[i+1]})
	}
	return s
}
