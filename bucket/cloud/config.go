package cloud

import (
	"errors"
	"flag"
	"fmt"
	"regexp"

	"github.com/duramendb/duramen/internal/settings/secret"
)

// GCSConfig selects a bucket in Google Cloud Storage.
type GCSConfig struct {
	BucketName string `yaml:"bucket_name"`
	Endpoint   string `yaml:"endpoint"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *GCSConfig) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.BucketName, "bucket.gcs.bucket-name", "",
		"Name of an existing Google Cloud Storage bucket. Duramen uses the Application Default Credentials.")
	f.StringVar(&c.Endpoint, "bucket.gcs.endpoint", "",
		"URL of the GCS API. Defaults to https://storage.googleapis.com. No credentials are sent to an http:// URL.")
}

// Validate returns the joined errors of all invalid settings.
func (c *GCSConfig) Validate() error {
	return errors.Join(match("bucket_name", c.BucketName, nameFormat()), match("endpoint", c.Endpoint, urlFormat()))
}

// AzureConfig selects a container in Azure Blob Storage.
type AzureConfig struct {
	AccountName   string      `yaml:"account_name"`
	ContainerName string      `yaml:"container_name"`
	AccountKey    secret.Text `yaml:"account_key"`
	Endpoint      string      `yaml:"endpoint"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *AzureConfig) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.AccountName, "bucket.azure.account-name", "",
		"Name of the Azure storage account. The account must not have a hierarchical namespace.")
	f.StringVar(&c.ContainerName, "bucket.azure.container-name", "", "Name of an existing Azure blob container.")
	f.Var(&c.AccountKey, "bucket.azure.account-key", "Key of the storage account. If empty, Duramen uses "+
		"AZURE_STORAGE_KEY, or else the default Azure credential chain, which includes workload identity.")
	f.StringVar(&c.Endpoint, "bucket.azure.endpoint", "",
		"URL of the Azure blob service. Defaults to the account's host name in blob.core.windows.net.")
}

// Validate returns the joined errors of all invalid settings.
func (c *AzureConfig) Validate() error {
	keyFormat := format{`^[A-Za-z0-9+/]*=*$`, "the Base64 key of the storage account"}
	return errors.Join(match("account_name", c.AccountName, nameFormat()),
		match("container_name", c.ContainerName, nameFormat()), match("account_key", string(c.AccountKey), keyFormat),
		match("endpoint", c.Endpoint, urlFormat()))
}

// format is a regular expression for the value of a setting, and its description.
type format struct{ pattern, description string }

// nameFormat restricts names, because they become part of URLs without escaping.
func nameFormat() format {
	return format{`^[a-z0-9][a-z0-9._-]+[a-z0-9]$`, `3 or more lower-case letters, digits, "-", "_" or "."`}
}

// urlFormat excludes secrets from an endpoint, because errors contain the endpoint.
func urlFormat() format {
	return format{`^(https?://[^/@?#][^@?#]*)?$`, "an http:// or https:// URL without credentials or a query"}
}

// match validates a setting. The error omits the value, which may be secret.
func match(key, value string, f format) error {
	if !regexp.MustCompile(f.pattern).MatchString(value) {
		return fmt.Errorf("%s must be %s", key, f.description)
	}
	return nil
}
