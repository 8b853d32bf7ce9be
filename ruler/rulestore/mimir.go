package rulestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// ReadMimirGroups calls fn for each rule group that Cortex or Mimir has stored in bkt, grouped by
// tenant and namespace. The object keys are <prefix><tenant>/<namespace>/<group>, and both systems
// use the prefix "rules/".
//
// If a group uses an unsupported feature, fn receives the fields that could be decoded and an error
// that names the feature. If fn returns an error, the iteration stops.
func ReadMimirGroups(
	ctx context.Context, bkt bucket.Bucket, prefix string, fn func(tenantID string, g Group, err error) error,
) error {
	return bkt.List(ctx, prefix, true, func(o bucket.Object) error {
		parts := strings.Split(strings.TrimPrefix(o.Key, prefix), "/")
		if len(parts) != 3 {
			return nil
		}

		body, err := bkt.Get(ctx, o.Key)
		if errors.Is(err, bucket.ErrNotFound) { // The object was deleted after the listing.
			return nil
		}
		if err != nil {
			return errkind.Transient(err)
		}
		data, err := io.ReadAll(io.LimitReader(body, maxSetBytes))
		if err := errors.Join(err, body.Close()); err != nil {
			return errkind.Transient(fmt.Errorf("read %s: %w", o.Key, err))
		}

		g, err := decodeMimirGroup(data)
		if err != nil {
			err = fmt.Errorf("%s: decode group %q of namespace %q: %w", o.Key, g.Name, g.Namespace, err)
		}
		return fn(parts[0], g, err)
	})
}

// field is one decoded field of a protobuf message. Depending on the wire type, the value is in
// varint or in bytes.
type field struct {
	number protowire.Number
	varint uint64
	bytes  []byte // nil for a varint field
}

// eachField calls fn for each field of the protobuf message in data.
func eachField(data []byte, fn func(field) error) error {
	for len(data) > 0 {
		number, kind, n := protowire.ConsumeTag(data)
		if n < 0 {
			return protowire.ParseError(n)
		}
		data = data[n:]
		f := field{number: number}
		switch kind {
		case protowire.VarintType:
			f.varint, n = protowire.ConsumeVarint(data)
		case protowire.BytesType:
			f.bytes, n = protowire.ConsumeBytes(data)
		default:
			return fmt.Errorf("rule group stored by Mimir or Cortex: protobuf field %d has unsupported wire type %d",
				number, kind)
		}
		if n < 0 {
			return protowire.ParseError(n)
		}
		data = data[n:]
		if err := fn(f); err != nil {
			return err
		}
	}
	return nil
}

// decodeMimirGroup decodes a rule group that Cortex or Mimir stored as a RuleGroupDesc protobuf
// message. It returns an error if the group uses an option that Duramen does not support.
func decodeMimirGroup(data []byte) (g Group, _ error) {
	var unsupported []error
	// Cortex and Mimir use the field numbers from 10 on differently. The wire type shows which
	// meaning applies. Field 11 has the same meaning in both systems.
	err := eachField(data, func(f field) (err error) {
		isBytes := f.bytes != nil
		switch {
		case f.number == 1:
			g.Name = string(f.bytes)
		case f.number == 2:
			g.Namespace = string(f.bytes)
		case f.number == 3:
			g.Interval, err = decodeDuration(f.bytes)
		case f.number == 4:
			var r rulefmt.Rule
			r, err = decodeMimirRule(f.bytes)
			g.Rules = append(g.Rules, r)
		case f.number == 6 || f.number == 9: // The tenant ID and unused options are ignored.
		case f.number == 10 && !isBytes:
			g.Limit = int(f.varint) //nolint:gosec // the value was encoded from an int
		case f.number == 10:
			g.SourceTenants = append(g.SourceTenants, string(f.bytes))
		case f.number == 11 || f.number == 13: // A zero offset means that the field is unset.
			var offset model.Duration
			if offset, err = decodeDuration(f.bytes); offset != 0 {
				g.QueryOffset = &offset
			}
		case f.number == 12 && isBytes:
			err = decodeLabel(f.bytes, &g.Labels)
		case f.number == 12:
			unsupported = append(unsupported, errors.New("align_evaluation_time_on_interval is not supported"))
		default:
			unsupported = append(unsupported,
				fmt.Errorf("unknown field %d in the protobuf message of a rule group", f.number))
		}
		return err
	})
	return g, errors.Join(append(unsupported, err)...)
}

func decodeMimirRule(data []byte) (r rulefmt.Rule, _ error) {
	err := eachField(data, func(f field) (err error) {
		switch f.number {
		case 1:
			r.Expr = string(f.bytes)
		case 2:
			r.Record = string(f.bytes)
		case 3:
			r.Alert = string(f.bytes)
		case 4:
			r.For, err = decodeDuration(f.bytes)
		case 5:
			err = decodeLabel(f.bytes, &r.Labels)
		case 6:
			err = decodeLabel(f.bytes, &r.Annotations)
		case 13:
			r.KeepFiringFor, err = decodeDuration(f.bytes)
		default:
			err = fmt.Errorf("unknown field %d in the protobuf message of a rule", f.number)
		}
		return err
	})
	return r, err
}

// decodeLabel decodes a name-value pair and adds it to *labels. It allocates the map if it is nil.
func decodeLabel(data []byte, labels *map[string]string) error {
	var pair [3]string
	err := eachField(data, func(f field) error {
		if f.number < 1 || f.number > 2 {
			return fmt.Errorf("unknown field %d in the protobuf message of a label", f.number)
		}
		pair[f.number] = string(f.bytes)
		return nil
	})
	if *labels == nil {
		*labels = map[string]string{}
	}
	(*labels)[pair[1]] = pair[2]
	return err
}

// decodeDuration decodes a google.protobuf.Duration, which consists of seconds and nanoseconds.
func decodeDuration(data []byte) (model.Duration, error) {
	var d time.Duration
	err := eachField(data, func(f field) error {
		switch f.number {
		case 1:
			d += time.Duration(f.varint) * time.Second //nolint:gosec // the value was encoded from a signed integer
		case 2:
			d += time.Duration(f.varint) //nolint:gosec // the value was encoded from a signed integer
		default:
			return fmt.Errorf("unknown field %d in the protobuf message of a duration", f.number)
		}
		return nil
	})
	return model.Duration(d), err
}
