package app

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/settings/tlsfiles"
	"github.com/duramendb/duramen/protocol/httpserver"
)

// certificateSources returns the certificate settings that the process uses.
func (c *Config) certificateSources() ([]tlsfiles.Source, error) {
	sources, err := httpserver.CertificateSources(c.Server.WebConfigFile)
	if c.clustered() {
		sources = slices.Concat(sources, c.Server.GRPCTLS.Sources("server.grpc_tls."),
			c.GRPCClient.TLS.Sources("grpc_client.tls."))
	}
	if s3 := c.Bucket.S3; c.Bucket.Backend == backend.S3 && !s3.Insecure {
		// tls_ca_file only adds to the system's CAs, so its expiry proves no fault.
		sources = append(sources, tlsfiles.Source{Setting: "bucket.s3.tls_cert_file", Path: s3.TLSCertFile})
	}
	return sources, err
}

// checkCertificates returns the expiry times by setting. The error reports the certificates that are not valid now.
// If there are none, it is a health warning about those that expire soon, or nil.
func (c *Config) checkCertificates(now time.Time) (map[string]time.Time, error) {
	sources, failure := c.certificateSources()
	expiries := map[string]time.Time{}
	var warning error
	for _, s := range sources {
		cert, err := s.Limiting()
		if cert == nil {
			failure = errors.Join(failure, err)
			continue
		}
		expiries[s.Setting] = cert.NotAfter
		describe := func(event string, at time.Time) error {
			return fmt.Errorf("%s: the certificate %q %s %s", s.Setting, cert.Subject, event, at.Format(time.RFC3339))
		}
		switch {
		case now.After(cert.NotAfter):
			failure = errors.Join(failure, describe("expired at", cert.NotAfter))
		case now.Before(cert.NotBefore) && !s.CA: // A new CA can be distributed in advance.
			failure = errors.Join(failure, describe("is not valid before", cert.NotBefore))
		case tlsfiles.RenewalOverdue(cert, now):
			warning = errors.Join(warning, describe("expires at", cert.NotAfter))
		}
	}
	if failure != nil {
		return expiries, failure
	}
	return expiries, health.AsWarning(warning)
}

// certificateCheck returns the health check of the TLS files. It also loads them, because an incomplete rotation
// would otherwise stay hidden until the next start fails.
func (a *App) certificateCheck() health.Check {
	return health.Check{Name: "certificates", Interval: time.Minute, Run: func(context.Context) error {
		if err := a.cfg.checkFiles(); err != nil {
			return err
		}
		expiries, err := a.cfg.checkCertificates(a.now())
		for setting, at := range expiries {
			a.certificateExpiry.WithLabelValues(setting).Set(float64(at.Unix()))
		}
		return err
	}}
}

func newCertificateExpiry(reg prometheus.Registerer) *prometheus.GaugeVec {
	return promauto.With(reg).NewGaugeVec(prometheus.GaugeOpts{
		Name: "duramen_tls_certificate_expiry_timestamp_seconds",
		Help: "Unix time at which the certificate of a setting expires. For a set of CAs, this is the latest expiry.",
	}, []string{"setting"})
}
