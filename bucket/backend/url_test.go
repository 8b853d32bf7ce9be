package backend

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseURL(t *testing.T) {
	want := defaults()
	want.Filesystem.Directory = "./data/bucket"
	got, err := ParseURL("./data/bucket")
	require.NoError(t, err)
	require.Equal(t, want, got)

	want.Filesystem.Directory = "/var/lib/x"
	got, err = ParseURL("file:///var/lib/x")
	require.NoError(t, err)
	require.Equal(t, want, got)

	want.RootTenant = "thanos"
	got, err = ParseURL("file:///var/lib/x?root_tenant=thanos")
	require.NoError(t, err)
	require.Equal(t, want, got)

	want = defaults()
	want.Backend, want.SingleWriter, want.RootTenant = S3, true, "thanos"
	want.S3.BucketName, want.S3.Endpoint, want.S3.Region = "metrics", "minio:9000", "us-east-1"
	want.S3.Insecure, want.S3.Lookup, want.S3.PartSizeBytes = true, "path", 8<<20
	want.S3.CredentialsFile = "/etc/keys"
	got, err = ParseURL(
		"s3://metrics/?endpoint=minio:9000&region=us-east-1&insecure=true&lookup=path&part_size_bytes=8388608" +
			"&credentials_file=/etc/keys&single_writer=true&root_tenant=thanos")
	require.NoError(t, err)
	require.Equal(t, want, got)
	got, err = ParseURL("s3://metrics?endpoint=a")
	require.NoError(t, err)
	require.Equal(t, "a", got.S3.Endpoint)
}

func TestParseCloudURL(t *testing.T) {
	want := defaults()
	want.Backend, want.GCS.BucketName, want.Prefix = GCS, "metrics", "a/b"
	got, err := ParseURL("gs://metrics/a/b")
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, "bucket.gcs.bucket_name", got.LocationSetting())

	want = defaults()
	want.Backend, want.Azure.ContainerName, want.Azure.AccountName = Azure, "metrics", "example"
	got, err = ParseURL("azure://metrics?account_name=example")
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Equal(t, "bucket.azure.container_name", got.LocationSetting())
}

func TestParseURLRejectsInvalidInput(t *testing.T) {
	for text, want := range map[string]string{
		"":                                                   "must not be empty",
		"ftp://bucket":                                       `unsupported URL scheme "ftp"`,
		"azure://metrics":                                    "azure.account_name must be",
		"azure://metrics?account_key=hunter2":                "environment",
		"gs://metrics?region=a":                              "region",
		"s3://":                                              "bucket_name is empty",
		"s3://metrics":                                       "s3.endpoint is empty",
		"s3://metrics/a//b?endpoint=a":                       "prefix: invalid object key",
		"s3://metrics:80/?endpoint=a":                        "must have the form s3://name/?endpoint=host:port",
		"s3://key:hunter2@metrics/?endpoint=a":               "must not contain user information",
		"s3://metrics/?endpoint=a#x":                         "fragment",
		"s3://metrics/?endpoint=a&endpoint=b":                "given more than once",
		"s3://metrics/?endpont=a":                            "endpoint",
		"s3://metrics/?endpoint=a&insecure=x":                "true or false",
		"s3://metrics/?bucket_name=a":                        "as the URL host",
		"s3://metrics/?endpoint=a&lookup=x":                  "lookup",
		"s3://metrics/?endpoint=a&secret_access_key=hunter2": "environment",
		"s3://metrics/?endpoint=a&session_token=hunter2":     "environment",
		"s3://metrics:80/?secret_access_key=hunter2":         "must have the form s3://name/?endpoint=host:port",
		"s3://key:hunter2@metrics:x/":                        "invalid port",
		"s3://key:x@metrics/?session_token=hunter2":          "must not contain user information",
		"ftp://metrics/?session_token=hunter2":               "unsupported URL scheme",
		"file://host/?session_token=hunter2":                 "file:///path",
		"s3://metrics/?%zz":                                  "%zz",
		"file://host/path":                                   "file:///path",
		"file:///path?x=y":                                   "file:///path",
		"file:///path?root_tenant=..":                        "root_tenant",
		"s3://metrics/?endpoint=a&root_tenant=a/b":           "root_tenant",
	} {
		_, err := ParseURL(text)
		require.ErrorContains(t, err, want, text)
		require.NotContains(t, err.Error(), "hunter2")
		require.NotContains(t, err.Error(), "line ", "URL errors must not mention a line number")
	}
}

func FuzzParseURL(f *testing.F) {
	f.Add("s3://metrics/?endpoint=minio:9000&region=us-east-1&insecure=true&lookup=path")
	f.Add("./data")
	f.Fuzz(func(t *testing.T, text string) {
		if cfg, err := ParseURL(text); err == nil {
			require.NoError(t, cfg.Validate())
		}
	})
}
