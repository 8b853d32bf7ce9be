package s3

import (
	"errors"
	"flag"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/settings/secret"
)

const (
	// minPartSize and maxPartSize are the S3 limits for the size of a multipart upload part. The
	// last part may be smaller.
	minPartSize = 5 << 20
	maxPartSize = 5 << 30
	// defaultUploadBufferBytes applies if the caller of New has no memory plan.
	defaultUploadBufferBytes = 64 << 20
	// maxParts is the S3 limit for the number of parts in one multipart upload.
	maxParts = 10_000
)

// lookups maps the values of Config.Lookup to the S3 client's bucket addressing styles.
var lookups = map[string]minio.BucketLookupType{
	"auto": minio.BucketLookupAuto, "path": minio.BucketLookupPath, "virtual": minio.BucketLookupDNS,
}

// The values of Config.SSE.
const (
	sseNone = "none"
	sseS3   = "SSE-S3"
	sseKMS  = "SSE-KMS"
)

// Config holds the address, credentials and transfer limits of an S3 bucket.
type Config struct {
	BucketName string `yaml:"bucket_name"`
	Endpoint   string `yaml:"endpoint"`
	Region     string `yaml:"region"`
	Lookup     string `yaml:"lookup"`
	Insecure   bool   `yaml:"insecure"`

	AccessKeyID     string      `yaml:"access_key_id"`
	SecretAccessKey secret.Text `yaml:"secret_access_key"`
	SessionToken    secret.Text `yaml:"session_token"`
	CredentialsFile string      `yaml:"credentials_file"`
	Profile         string      `yaml:"profile"`
	IAM             bool        `yaml:"iam"`

	TLSCAFile             string `yaml:"tls_ca_file"`
	TLSCertFile           string `yaml:"tls_cert_file"`
	TLSKeyFile            string `yaml:"tls_key_file"`
	TLSInsecureSkipVerify bool   `yaml:"tls_insecure_skip_verify"`

	SSE         string `yaml:"sse"`
	SSEKMSKeyID string `yaml:"sse_kms_key_id"`

	PartSizeBytes     int64         `yaml:"part_size_bytes"`
	UploadBufferBytes int64         `yaml:"upload_buffer_bytes"`
	StallTimeout      time.Duration `yaml:"stall_timeout"`
	IgnoreETag        bool          `yaml:"ignore_etag"`

	// FirstBackoff is the mean delay before the first retry. The delay doubles with each further
	// retry. If zero, 100 ms is used. Only tests set this field.
	FirstBackoff time.Duration `yaml:"-"`
}

// RegisterFlags registers the flags and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	c.registerServer(f)
	c.registerCredentials(f)
	c.registerTransfer(f)
}

func (c *Config) registerServer(f *flag.FlagSet) {
	f.StringVar(&c.BucketName, "bucket.s3.bucket-name", "", "Name of the S3 bucket. The bucket must already exist.")
	f.StringVar(&c.Endpoint, "bucket.s3.endpoint", "",
		"Host and port of the S3 server without a scheme, such as s3.eu-central-1.amazonaws.com or minio:9000.")
	f.StringVar(&c.Region, "bucket.s3.region", "",
		"Region of the S3 bucket. If empty, the region is derived from the endpoint or requested from the server "+
			"once, which requires the s3:GetBucketLocation permission.")
	f.StringVar(&c.Lookup, "bucket.s3.lookup", "auto",
		"S3 bucket addressing style: path (https://host/bucket/key), virtual (https://bucket.host/key) or auto. auto "+
			"selects virtual for AWS and path for other servers.")
	f.BoolVar(&c.Insecure, "bucket.s3.insecure", false, "Use HTTP instead of HTTPS to connect to the S3 server.")
	f.StringVar(&c.TLSCAFile, "bucket.s3.tls-ca-file", "",
		"PEM file with CA certificates for verifying the S3 server, in addition to the system's root certificates.")
	f.StringVar(&c.TLSCertFile, "bucket.s3.tls-cert-file", "",
		"PEM file with the client certificate to present to the S3 server. It is reloaded for each new connection.")
	f.StringVar(&c.TLSKeyFile, "bucket.s3.tls-key-file", "",
		"PEM file with the private key of the S3 client certificate.")
	f.BoolVar(&c.TLSInsecureSkipVerify, "bucket.s3.tls-insecure-skip-verify", false,
		"Skip verification of the S3 server's certificate. Use only for testing, because an attacker on the network "+
			"can read and modify all data.")
}

func (c *Config) registerCredentials(f *flag.FlagSet) {
	f.StringVar(&c.AccessKeyID, "bucket.s3.access-key-id", "",
		"S3 access key ID. If empty, credentials are looked up in this order: the environment (AWS_ACCESS_KEY_ID, "+
			"AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN), the shared credentials file, and the IAM role if "+
			"-bucket.s3.iam is set.")
	f.Var(&c.SecretAccessKey, "bucket.s3.secret-access-key",
		"S3 secret access key. Other users of the machine can see flags, so prefer the configuration file or the "+
			"environment.")
	f.Var(&c.SessionToken, "bucket.s3.session-token", "Session token for temporary S3 credentials.")
	f.StringVar(&c.CredentialsFile, "bucket.s3.credentials-file", "",
		"Path of the AWS shared credentials file. If empty, AWS_SHARED_CREDENTIALS_FILE or ~/.aws/credentials is used.")
	f.StringVar(&c.Profile, "bucket.s3.profile", "",
		"Profile in the AWS shared credentials file. If empty, AWS_PROFILE or the default profile is used.")
	f.BoolVar(&c.IAM, "bucket.s3.iam", false,
		"Use IAM credentials (web identity token, ECS, EKS or EC2 instance role) if no other source provides "+
			"credentials.")
	f.StringVar(&c.SSE, "bucket.s3.sse", sseNone,
		"Server-side encryption to request for uploads: none (the bucket's default applies), SSE-S3 or SSE-KMS.")
	f.StringVar(&c.SSEKMSKeyID, "bucket.s3.sse-kms-key-id", "",
		"KMS key ID for SSE-KMS. If empty, the account's default key is used.")
}

func (c *Config) registerTransfer(f *flag.FlagSet) {
	bytesize.Var(f, &c.PartSizeBytes, "bucket.s3.part-size-bytes", 16<<20,
		"Part size for S3 multipart uploads. Must be at least 5 MiB. Objects up to this size are uploaded in one "+
			"request. Failed parts are retried individually, so smaller parts work better on unreliable networks.")
	bytesize.Var(f, &c.UploadBufferBytes, "bucket.s3.upload-buffer-bytes", 0,
		"Maximum memory for buffering parts across all S3 multipart uploads. The number of concurrent part uploads "+
			"is this value divided by the part size. If 0, it is derived from memory.limit_bytes, up to 64 MiB.")
	duration.Var(f, &c.StallTimeout, "bucket.s3.stall-timeout", time.Minute,
		"Maximum time without traffic in either direction before an S3 connection is closed. It limits the wait for "+
			"a response, but not the duration of a transfer that makes progress.")
	f.BoolVar(&c.IgnoreETag, "bucket.s3.ignore-etag", false,
		"Do not use ETags to confirm reads. Set this if the server's ETags look like MD5 hashes, but are not the "+
			"hashes of the objects.")
}

// Validate returns the joined errors of all invalid settings. Each error names the setting and the
// allowed values.
func (c *Config) Validate() error {
	var errs []error
	rejectIf := func(bad bool, format string, args ...any) {
		if bad {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}

	rejectIf(c.BucketName == "", "bucket_name is empty; set it to the name of an existing bucket")
	rejectIf(strings.Contains(c.BucketName, "/"), "bucket_name is %q; must not contain a slash", c.BucketName)
	rejectIf(c.Endpoint == "", "endpoint is empty; must be host or host:port")
	rejectIf(strings.ContainsAny(c.Endpoint, "/?# "),
		"endpoint is %q; must be host or host:port without a scheme or path (set insecure to use HTTP)", c.Endpoint)
	_, known := lookups[c.Lookup]
	rejectIf(!known, "lookup is %q; must be auto, path or virtual", c.Lookup)

	rejectIf((c.AccessKeyID == "") != (c.SecretAccessKey == ""),
		"only one of access_key_id and secret_access_key is set; set both or neither")
	rejectIf(c.SessionToken != "" && c.AccessKeyID == "",
		"session_token is set without access_key_id; set both or neither")
	for _, s := range []struct {
		field string
		value secret.Text
	}{{"secret_access_key", c.SecretAccessKey}, {"session_token", c.SessionToken}} {
		rejectIf(s.value == secret.Masked,
			"%s is %q, which is the placeholder in a printed configuration; set the actual secret",
			s.field, secret.Masked)
	}

	rejectIf((c.TLSCertFile == "") != (c.TLSKeyFile == ""),
		"only one of tls_cert_file and tls_key_file is set; set both or neither")
	rejectIf(c.Insecure && (c.TLSCAFile != "" || c.TLSCertFile != "" || c.TLSInsecureSkipVerify),
		"insecure cannot be combined with TLS settings; remove one of them")
	rejectIf(c.SSE != sseNone && c.SSE != sseS3 && c.SSE != sseKMS, "sse is %q; must be none, SSE-S3 or SSE-KMS", c.SSE)
	rejectIf(c.SSEKMSKeyID != "" && c.SSE != sseKMS, "sse_kms_key_id is set but sse is %q; sse must be SSE-KMS", c.SSE)

	rejectIf(c.PartSizeBytes < minPartSize || c.PartSizeBytes > maxPartSize,
		"part_size_bytes is %d; must be between %d (5 MiB) and %d (5 GiB)",
		c.PartSizeBytes, minPartSize, int64(maxPartSize))
	rejectIf(c.UploadBufferBytes != 0 && c.UploadBufferBytes < c.PartSizeBytes,
		"upload_buffer_bytes is %d; must be at least part_size_bytes (%d)", c.UploadBufferBytes, c.PartSizeBytes)
	rejectIf(c.StallTimeout <= 0, "stall_timeout is %s; must be positive", duration.Text(c.StallTimeout))
	return errors.Join(errs...)
}

// renewInterval is the minimum time between credential reloads after the server has rejected the
// access key. It is short enough to pick up a rotated key quickly, and long enough not to overload
// a metadata service that the whole machine shares.
const renewInterval = 10 * time.Second

// credentialCache holds the current S3 credentials and rate-limits forced reloads.
type credentialCache struct {
	*credentials.Credentials

	interval time.Duration // minimum time between forced reloads; renewInterval except in tests
	renewed  atomic.Int64  // time of the last forced reload, in Unix milliseconds
}

// expireIfRejected expires the cached credentials if err shows that the server rejected the access
// key. The next request then reloads them, which picks up a rewritten credentials file or replaces
// a role key that was revoked early.
func (k *credentialCache) expireIfRejected(err error) {
	resp, ok := errorResponse(err)
	if !ok {
		return
	}
	switch resp.Code {
	case "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "ExpiredTokenException", "InvalidToken",
		"TokenRefreshRequired", unknownUser:
	default:
		return
	}

	now, last := time.Now().UnixMilli(), k.renewed.Load()
	if now-last >= k.interval.Milliseconds() && k.renewed.CompareAndSwap(last, now) {
		k.Expire()
	}
}

// newCredentials returns the credentials for signing requests. They are loaded lazily by the first
// request.
func newCredentials(cfg Config, transport http.RoundTripper) *credentials.Credentials {
	if cfg.AccessKeyID != "" {
		return credentials.NewStaticV4(cfg.AccessKeyID, string(cfg.SecretAccessKey), string(cfg.SessionToken))
	}
	sources := []source{
		{"environment", &credentials.EnvAWS{}},
		{
			"shared credentials file",
			&credentials.FileAWSCredentials{Filename: cfg.CredentialsFile, Profile: cfg.Profile},
		},
	}
	if cfg.IAM {
		client := &http.Client{Transport: transport}
		sources = append(sources, source{"iam", &credentials.IAM{Client: client, Region: cfg.Region}})
	}
	return credentials.New(&chain{sources: sources, now: time.Now})
}

// rereadInterval is how long credentials without an expiration time are used before they are
// reloaded. A key rotation causes no failed requests if the old key stays valid for longer than
// this.
const rereadInterval = time.Minute

// source is a credentials provider with a name for error messages.
type source struct {
	name     string
	provider credentials.Provider
}

// chain is a credentials.Provider that uses the first source that has an access key.
//
// The chain of minio-go is unsuitable for two reasons. If no source has credentials, it sends
// anonymous requests, and the resulting "access denied" hides the cause. It also does not cache
// file credentials that lack an expiration time, so every request would read the file or run its
// credential process.
type chain struct {
	sources []source
	now     func() time.Time

	current     credentials.Provider
	noExpiry    bool      // true if the current credentials have no expiration time
	retrievedAt time.Time // when the current credentials were retrieved
}

func (c *chain) Retrieve() (credentials.Value, error) { return c.RetrieveWithCredContext(nil) }

func (c *chain) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	c.current, c.noExpiry = nil, false
	errs := []error{ErrNoCredentials}
	for _, s := range c.sources {
		v, err := s.provider.RetrieveWithCredContext(cc)
		if err == nil && (v.AccessKeyID == "" || v.SecretAccessKey == "") {
			err = errors.New("no access key")
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", s.name, err))
			continue
		}
		c.current, c.noExpiry, c.retrievedAt = s.provider, v.Expiration.IsZero(), c.now()
		return v, nil
	}
	return credentials.Value{}, errors.Join(errs...)
}

func (c *chain) IsExpired() bool {
	if c.noExpiry {
		return c.now().Sub(c.retrievedAt) >= rereadInterval
	}
	return c.current == nil || c.current.IsExpired()
}
