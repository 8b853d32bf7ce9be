package tracing

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"regexp"
	"strings"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"google.golang.org/grpc/credentials"

	"github.com/duramendb/duramen/internal/settings/secret"
	"github.com/duramendb/duramen/internal/settings/tlsfiles"
)

// Config holds the tracing settings.
type Config struct {
	// OTLPEndpoint is the host:port of the collector for OTLP over gRPC. If it is empty, tracing is
	// disabled.
	OTLPEndpoint string `yaml:"otlp_endpoint"`
	OTLPInsecure bool   `yaml:"otlp_insecure"`
	OTLPCAFile   string `yaml:"otlp_ca_file"`
	// OTLPHeaders is a comma-separated list of name=value headers that are sent with each export.
	OTLPHeaders secret.Text `yaml:"otlp_headers"`
	// SampleRatio is the fraction, from 0 to 1, of requests without a traceparent header that are
	// traced.
	SampleRatio float64 `yaml:"sample_ratio"`
	ServiceName string  `yaml:"service_name"`
}

// defaultSampleRatio keeps the number of traces manageable on a busy instance. At 100 write
// requests per second, it yields one trace per second.
const defaultSampleRatio = 0.01

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.OTLPEndpoint, "tracing.otlp-endpoint", "",
		"Address (host:port) of the collector that receives traces via OTLP over gRPC, such as localhost:4317. If "+
			"empty, tracing is disabled.")
	f.BoolVar(&c.OTLPInsecure, "tracing.otlp-insecure", false, "Connect to the trace collector without TLS.")
	f.StringVar(&c.OTLPCAFile, "tracing.otlp-ca-file", "",
		"Path of the PEM CA certificates used to verify the trace collector. If empty, the system's CA "+
			"certificates are used.")
	f.Var(&c.OTLPHeaders, "tracing.otlp-headers",
		"Comma-separated name=value headers to send to the trace collector, such as an API key. Flags are visible to "+
			"other users of the machine, so prefer the configuration file or an environment variable.")
	f.Float64Var(&c.SampleRatio, "tracing.sample-ratio", defaultSampleRatio,
		"Fraction of requests to trace, from 0 to 1. Requests with a traceparent header follow the caller's sampling "+
			"decision instead. Background tasks, such as head compactions and block uploads, are always traced.")
	f.StringVar(&c.ServiceName, "tracing.service-name", "duramen", "Service name reported in traces.")
}

// Validate checks the tracing settings and returns all problems, joined into one error.
func (c *Config) Validate() error {
	var errs []error
	if c.OTLPEndpoint != "" {
		if host, port, err := net.SplitHostPort(c.OTLPEndpoint); err != nil || host == "" || port == "" {
			errs = append(errs, fmt.Errorf(
				"otlp_endpoint is %q; must be host:port without a scheme, such as localhost:4317", c.OTLPEndpoint))
		}
	}
	if c.OTLPInsecure && c.OTLPCAFile != "" {
		errs = append(errs, fmt.Errorf("otlp_ca_file is %q, but otlp_insecure turns TLS off; set only one of them",
			c.OTLPCAFile))
	}
	if _, err := parseHeaders(string(c.OTLPHeaders)); err != nil {
		errs = append(errs, fmt.Errorf("otlp_headers: %w", err))
	}
	if !(c.SampleRatio >= 0 && c.SampleRatio <= 1) { // written this way to reject NaN too
		errs = append(errs, fmt.Errorf("sample_ratio is %g; must be between 0 and 1, such as %g",
			c.SampleRatio, defaultSampleRatio))
	}
	if c.ServiceName == "" {
		errs = append(errs, errors.New("service_name is empty; set a name such as duramen"))
	}
	return errors.Join(errs...)
}

// header matches one name=value entry of OTLPHeaders. It allows only the characters that gRPC
// accepts in text metadata. parseHeaders also rejects names that end in -bin, which gRPC reserves
// for binary values.
var header = regexp.MustCompile(`^\s*([A-Za-z0-9_.-]+)\s*=\s*([ -~]*)\s*$`)

// parseHeaders parses comma-separated name=value pairs. Its errors never include a value, which may
// be a secret.
func parseHeaders(s string) (map[string]string, error) {
	headers := map[string]string{}
	if s == "" {
		return headers, nil
	}

	for i, pair := range strings.Split(s, ",") {
		m := header.FindStringSubmatch(pair)
		if m == nil || strings.HasSuffix(strings.ToLower(m[1]), "-bin") {
			return nil,
				fmt.Errorf("entry %d is not a valid header; must be name=value, with entries separated by commas", i+1)
		}
		headers[strings.ToLower(m[1])] = strings.TrimSpace(m[2]) // gRPC metadata keys are lower case
	}
	return headers, nil
}

// CheckFiles loads the CA file as at startup, and returns an error if it is missing or invalid. It
// does nothing if tracing is disabled.
func (c *Config) CheckFiles() error {
	if c.OTLPEndpoint == "" {
		return nil
	}
	_, err := c.options()
	return err
}

// options returns the options of the OTLP exporter. It reads the CA file, if one is set.
func (c *Config) options() ([]otlptracegrpc.Option, error) {
	headers, err := parseHeaders(string(c.OTLPHeaders))
	if err != nil {
		return nil, fmt.Errorf("tracing.otlp_headers: %w", err)
	}

	options := []otlptracegrpc.Option{
		otlptracegrpc.WithEndpoint(c.OTLPEndpoint),
		otlptracegrpc.WithTimeout(exportTimeout),
		otlptracegrpc.WithRetry(otlptracegrpc.RetryConfig{
			Enabled:         true,
			InitialInterval: minRetryBackoff,
			MaxInterval:     maxRetryBackoff,
			MaxElapsedTime:  exportTimeout,
		}),
	}
	if len(headers) > 0 { // otherwise OTEL_EXPORTER_OTLP_HEADERS applies
		options = append(options, otlptracegrpc.WithHeaders(headers))
	}

	if c.OTLPInsecure {
		return append(options, otlptracegrpc.WithInsecure()), nil
	}
	config, err := (&tlsfiles.ClientConfig{CAFile: c.OTLPCAFile}).Read()
	if err != nil {
		return nil, fmt.Errorf("tracing.otlp_%w", err)
	}
	return append(options, otlptracegrpc.WithTLSCredentials(credentials.NewTLS(config))), nil
}
