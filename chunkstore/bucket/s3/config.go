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

	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/secret"
)

const (
	// minPartSize and maxPartSize are the S3 limits for the size of a multipart upload part. The
	// last part may be smaller.
	minPartSize = 5 << 20
	maxPartSize = 5 << 30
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
	// Date, if not nil, is called with the server time from the Date header of each response.
	Date func(time.Time) `json:"-" yaml:"-"`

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
	f.StringVar(&c.BucketName, "bucket.s3.bucket-name", "", "Name of the S3 bucket. It has to exist.")
	f.StringVar(&c.Endpoint, "bucket.s3.endpoint", "",
		"Host and port of the S3 server without a scheme, such as s3.eu-central-1.amazonaws.com or minio:9000.")
	f.StringVar(&c.Region, "bucket.s3.region", "",
		"Region of the bucket. Empty means that the endpoint names it or, when it does not, that the server is asked "+
			"once, which takes s3:GetBucketLocation.")
	f.StringVar(&c.Lookup, "bucket.s3.lookup", "auto",
		"Where requests carry the bucket's name: path (https://host/bucket/key), virtual (https://bucket.host/key) or "+
			"auto, which is virtual for AWS and path for others.")
	f.BoolVar(&c.Insecure, "bucket.s3.insecure", false, "Speak HTTP in place of HTTPS.")
	f.StringVar(&c.TLSCAFile, "bucket.s3.tls-ca-file", "",
		"PEM file of certificates to trust besides the system's.")
	f.StringVar(&c.TLSCertFile, "bucket.s3.tls-cert-file", "", "PEM file of a client certificate to present.")
	f.StringVar(&c.TLSKeyFile, "bucket.s3.tls-key-file", "", "PEM file of the client certificate's key.")
	f.BoolVar(&c.TLSInsecureSkipVerify, "bucket.s3.tls-insecure-skip-verify", false,
		"Accept any certificate of the server. For experiments: an attacker on the network can read and change everything.")
}

func (c *Config) registerCredentials(f *flag.FlagSet) {
	f.StringVar(&c.AccessKeyID, "bucket.s3.access-key-id", "",
		"Access key. Empty means the first that is found of: the environment (AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, "+
			"AWS_SESSION_TOKEN), the shared credentials file, and with -bucket.s3.iam the machine's role.")
	f.Var(&c.SecretAccessKey, "bucket.s3.secret-access-key",
		"Secret of the access key. Other users of the machine can see flags; prefer the configuration file or the "+
			"environment.")
	f.Var(&c.SessionToken, "bucket.s3.session-token", "Session token of a temporary access key.")
	f.StringVar(&c.CredentialsFile, "bucket.s3.credentials-file", "",
		"Shared credentials file. Empty means AWS_SHARED_CREDENTIALS_FILE or ~/.aws/credentials.")
	f.StringVar(&c.Profile, "bucket.s3.profile", "",
		"Profile in the shared credentials file. Empty means AWS_PROFILE or default.")
	f.BoolVar(&c.IAM, "bucket.s3.iam", false,
		"Ask the platform for credentials when nothing else has any: web identity token, ECS, EKS or EC2 instance role.")
	f.StringVar(&c.SSE, "bucket.s3.sse", sseNone,
		"Encryption that the server is told to apply: none (the bucket's own default holds), SSE-S3 or SSE-KMS.")
	f.StringVar(&c.SSEKMSKeyID, "bucket.s3.sse-kms-key-id", "", "Key for SSE-KMS. Empty means the account's default key.")
}

func (c *Config) registerTransfer(f *flag.FlagSet) {
	bytesize.Var(f, &c.PartSizeBytes, "bucket.s3.part-size-bytes", 16<<20,
		"Objects up to this size are sent in one request, larger ones in parts of it, at least 5 MiB. A part that is "+
			"lost is sent again, so smaller parts suit bad networks.")
	bytesize.Var(f, &c.UploadBufferBytes, "bucket.s3.upload-buffer-bytes", 64<<20,
		"Memory for parts that are on their way, of all uploads together; divided by the part size it is the number of "+
			"parts that are sent at the same time.")
	duration.Var(f, &c.StallTimeout, "bucket.s3.stall-timeout", time.Minute,
		"Time without a byte in either direction after which a connection is given up. It bounds the wait for an answer, "+
			"not a long transfer that moves.")
}

// Validate returns the joined errors of all invalid settings. Each error names the setting and the
// allowed values.
func (c *Config) Validate() error {
	var errs []error
	refuse := func(bad bool, format string, args ...any) {
		if bad {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}

	refuse(c.BucketName == "", "bucket_name is empty; name the bucket")
	refuse(strings.Contains(c.BucketName, "/"), "bucket_name is %q; use a name without slashes", c.BucketName)
	refuse(c.Endpoint == "", "endpoint is empty; use host or host:port")
	refuse(strings.ContainsAny(c.Endpoint, "/?# "),
		"endpoint is %q; use host or host:port without a scheme or path, and insecure for http", c.Endpoint)
	_, known := lookups[c.Lookup]
	refuse(!known, "lookup is %q; use auto, path or virtual", c.Lookup)

	refuse((c.AccessKeyID == "") != (c.SecretAccessKey == ""),
		"only one of access_key_id and secret_access_key is set; set both or neither")
	refuse(c.SessionToken != "" && c.AccessKeyID == "", "session_token is set without access_key_id; set both or neither")
	for _, s := range []struct {
		field string
		value secret.Text
	}{{"secret_access_key", c.SecretAccessKey}, {"session_token", c.SessionToken}} {
		refuse(s.value == secret.Masked, "%s is %q, which a printed configuration shows in place of a secret; set the secret",
			s.field, secret.Masked)
	}

	refuse((c.TLSCertFile == "") != (c.TLSKeyFile == ""),
		"only one of tls_cert_file and tls_key_file is set; set both or neither")
	refuse(c.Insecure && (c.TLSCAFile != "" || c.TLSCertFile != "" || c.TLSInsecureSkipVerify),
		"insecure is set and so are tls settings; remove one of them")
	refuse(c.SSE != sseNone && c.SSE != sseS3 && c.SSE != sseKMS, "sse is %q; use none, SSE-S3 or SSE-KMS", c.SSE)
	refuse(c.SSEKMSKeyID != "" && c.SSE != sseKMS, "sse_kms_key_id is set and sse is %q; use SSE-KMS", c.SSE)

	refuse(c.PartSizeBytes < minPartSize || c.PartSizeBytes > maxPartSize,
		"part_size_bytes is %d; use %d (5 MiB) to %d (5 GiB)", c.PartSizeBytes, minPartSize, int64(maxPartSize))
	refuse(c.UploadBufferBytes < c.PartSizeBytes,
		"upload_buffer_bytes is %d; use at least part_size_bytes (%d)", c.UploadBufferBytes, c.PartSizeBytes)
	refuse(c.StallTimeout <= 0, "stall_timeout is %s; use a positive duration", duration.Text(c.StallTimeout))
	return errors.Join(errs...)
}

// renewInterval is the minimum time between credential reloads after the server has rejected the
// access key. It is short enough to pick up a rotated key quickly, and long enough not to overload
// a metadata service that the whole machine shares.
const renewInterval = 10 * time.Second

// credentialCache holds the current S3 credentials and rate-limits forced reloads.
type keys struct {
	*credentials.Credentials

	every   time.Duration // minimum time between forced reloads; renewInterval except in tests
	renewed atomic.Int64  // time of the last forced reload, in Unix milliseconds
}

// expireIfRejected expires the cached credentials if err shows that the server rejected the access
// key. The next request then reloads them, which picks up a rewritten credentials file or replaces
// a role key that was revoked early.
func (k *keys) expireIfRefused(err error) {
	answer, ok := errorResponse(err)
	if !ok {
		return
	}
	switch answer.Code {
	case "InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "ExpiredTokenException", "InvalidToken",
		"TokenRefreshRequired", unknownUser:
	default:
		return
	}

	now, last := time.Now().UnixMilli(), k.renewed.Load()
	if now-last >= k.every.Milliseconds() && k.renewed.CompareAndSwap(last, now) {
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
		{"shared credentials file", &credentials.FileAWSCredentials{Filename: cfg.CredentialsFile, Profile: cfg.Profile}},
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

	current  credentials.Provider
	noExpiry bool      // true if the current credentials have no expiration time
	read     time.Time // when the current credentials were retrieved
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
		c.current, c.noExpiry, c.read = s.provider, v.Expiration.IsZero(), c.now()
		return v, nil
	}
	return credentials.Value{}, errors.Join(errs...)
}

func (c *chain) IsExpired() bool {
	if c.noExpiry {
		return c.now().Sub(c.read) >= rereadInterval
	}
	return c.current == nil || c.current.IsExpired()
}
