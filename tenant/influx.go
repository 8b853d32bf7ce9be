package tenant

import (
	"errors"
	"fmt"
	"strings"

	"github.com/prometheus/common/model"
)

// InfluxSettings holds the limits that start with influx_.
type InfluxSettings struct {
	ValueSuffix, UTF8Names bool
	DBLabel                string
	Databases              string // comma-separated
}

// Influx returns the settings for the tenant's Influx clients.
func (l *limitsByTenant) Influx(id string) InfluxSettings {
	v := l.forTenant(id)
	return InfluxSettings{v.InfluxValueSuffix, v.InfluxUTF8Names, v.InfluxDBLabel, v.InfluxDatabases}
}

func (v *Values) validateInflux() error {
	var errs []error
	name := v.InfluxDBLabel
	if name != "" && (!model.LegacyValidation.IsValidLabelName(name) || strings.HasPrefix(name, "__")) {
		errs = append(errs, fmt.Errorf("influx_db_label is %q; must be a label name that does not start with __", name))
	}
	if strings.HasPrefix(v.InfluxDatabases, "[") {
		errs = append(errs, fmt.Errorf("influx_databases is %q; must have the form a,b", v.InfluxDatabases))
	}
	return errors.Join(errs...)
}
