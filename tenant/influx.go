package tenant

import (
	"errors"
	"fmt"
	"strings"

	"github.com/prometheus/common/model"
)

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
