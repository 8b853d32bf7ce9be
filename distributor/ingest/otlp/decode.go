package otlp

import (
	"go.opentelemetry.io/collector/pdata/pmetric"
	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"

	"github.com/duramendb/duramen/distributor/ingest/protocost"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// messageBytes is the memory of a decoded resource, scope, metric, data point or exemplar, with room
	// for the list that holds it to grow. smallBytes is the same for an attribute, a value or a quantile.
	messageBytes = 256
	smallBytes   = 64
)

// requestType describes ExportMetricsServiceRequest. The field numbers come from
// https://github.com/open-telemetry/opentelemetry-proto.
var requestType = func() *protocost.Type {
	type fields = []*protocost.Type
	message := func(f fields) *protocost.Type { return &protocost.Type{Bytes: messageBytes, Fields: f} }
	small := func(f fields) *protocost.Type { return &protocost.Type{Bytes: smallBytes, Fields: f} }

	value := small(nil)
	attribute := small(fields{2: value})
	value.Fields = fields{5: small(fields{1: value}), 6: small(fields{1: attribute})}

	exemplar := message(fields{7: attribute})
	buckets := small(fields{2: {Varints: true}})
	numbers := small(fields{1: message(fields{5: exemplar, 7: attribute})})
	histograms := small(fields{1: message(fields{8: exemplar, 9: attribute})})
	exponentialHistograms := small(fields{1: message(fields{1: attribute, 8: buckets, 9: buckets, 11: exemplar})})
	summaries := small(fields{1: message(fields{6: small(nil), 7: attribute})})
	metric := message(fields{
		5: numbers, 7: numbers, 9: histograms, 10: exponentialHistograms, 11: summaries, 12: attribute,
	})

	scopeMetrics := message(fields{1: small(fields{3: attribute}), 2: metric})
	resource := small(fields{1: attribute, 3: message(nil)})
	// Field 1000 was removed from the protocol, but pdata still decodes it.
	return small(fields{1: message(fields{1: resource, 2: scopeMetrics, 1000: scopeMetrics})})
}()

// decode decodes an export request. It first checks the nesting and charges the memory to r, because
// pdata limits neither.
func decode(body []byte, r *remotewrite.Request) (pmetric.Metrics, error) {
	meter := protocost.Meter{Charge: r.Charge}
	if err := meter.Admit(body, requestType); errkind.Of(err) == errkind.Invalid {
		return pmetric.Metrics{}, undecodable(err)
	} else if err != nil {
		return pmetric.Metrics{}, err
	}
	request := pmetricotlp.NewExportRequest()
	if err := request.UnmarshalProto(body); err != nil {
		return pmetric.Metrics{}, undecodable(err)
	}
	return request.Metrics(), nil
}

func undecodable(err error) error {
	return errkind.New(errkind.Invalid, "decode OTLP request: %.500s", err.Error())
}
