package settings

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

// InSection prefixes a validation error with the name of its configuration section, unless the
// error already has that prefix. It treats each error of a joined error separately.
func InSection(section string, err error) error {
	var joined interface{ Unwrap() []error }
	switch {
	case err == nil:
		return nil
	case errors.As(err, &joined):
		var errs []error
		for _, e := range joined.Unwrap() {
			errs = append(errs, InSection(section, e))
		}
		return errors.Join(errs...)
	case strings.HasPrefix(err.Error(), section+"."):
		return err
	default:
		return fmt.Errorf("%s.%w", section, err)
	}
}

// ValidateAddress returns an error unless the address is host:port or :port with a numeric port.
func ValidateAddress(address string) error {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		var e *net.AddrError
		if errors.As(err, &e) {
			return errors.New(e.Err)
		}
		return err
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return errors.New("port must be a number from 0 to 65535")
	}
	return nil
}
