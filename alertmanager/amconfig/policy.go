package amconfig

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/alertmanager/config"
	"github.com/prometheus/alertmanager/notify/sns"
	commonconfig "github.com/prometheus/common/config"
	"go.yaml.in/yaml/v3"
)

const (
	// These limits apply to a receiver with the settings that its integrations inherit from the section global.
	maxReceiverValues = 5000
	maxReceiverBytes  = 512 << 10
	// maxTotalValues applies to all receivers.
	maxTotalValues = 300_000
	// maxKeyBytes limits a private key, because signing takes cubic time. An RSA key of 8,192 bits fits.
	maxKeyBytes = 7000
)

// forbidden returns the reason why a tenant must not use a setting, or "". It matches patterns, so that it
// also covers most settings of future Alertmanager releases.
func forbidden(key string) string {
	switch {
	case strings.HasSuffix(key, "_file"), strings.HasSuffix(key, "_ref"), key == "files":
		return "it reads the server's files; put the value into the configuration"
	case strings.Contains(key, "proxy"), key == "use_aws_http_client":
		return "the server could not check the address of the receiver"
	case key == "profile":
		return "it uses the server's AWS identity"
	}
	return ""
}

func checkSupported(parsed *config.Config) error {
	if !reflect.ValueOf(parsed.EventRecorder).IsZero() {
		return errUnsupported
	}
	if parsed.Global.ResolveTimeout <= 0 {
		return errors.New("global.resolve_timeout must be positive, because alerts would resolve at once")
	}
	return nil
}

// checkSettings rejects the settings that a tenant must not use. It inspects the parsed values, so YAML
// syntax cannot hide a setting. root provides only the lines.
func checkSettings(parsed *config.Config, root *yaml.Node) error {
	global := settingsCheck{node: child(root, "global")}
	if err := cmp.Or(checkSupported(parsed), global.check(reflect.ValueOf(parsed.Global), "")); err != nil {
		return err
	}

	total, list := 0, child(root, "receivers")
	for i, receiver := range parsed.Receivers {
		c := settingsCheck{node: item(list, i)}
		if err := c.check(reflect.ValueOf(receiver), ""); err != nil {
			return err
		}
		if len(split(receiver)) > maxReceiverIntegrations {
			return atLine(c.node, fmt.Errorf("receiver exceeds the limit of %d integrations", maxReceiverIntegrations))
		}
		if slices.ContainsFunc(receiver.SNSConfigs, usesServerIdentity) {
			return atLine(child(c.node, "sns_configs"),
				errors.New("sns_configs requires sigv4.access_key and sigv4.secret_key"))
		}
		if slices.ContainsFunc(receiver.SNSConfigs, divertsRoleRequest) {
			return atLine(child(c.node, "sns_configs"),
				errors.New("sigv4.role_arn requires an AWS region and the default http_config"))
		}
		if total += c.values; total > maxTotalValues {
			return atLine(c.node, document().TooLarge(maxTotalValues, "values, including inherited settings"))
		}
	}
	return nil
}

func usesServerIdentity(c *sns.SNSConfig) bool {
	return c.Sigv4.AccessKey == "" || c.Sigv4.SecretKey == ""
}

var awsRegion = regexp.MustCompile(`^([a-z]{2,4}(-[a-z]+)+-\d+)?$`)

// divertsRoleRequest reports whether a tenant could influence the response of AWS' Security Token Service. After a
// response without credentials, the AWS client panics in its own goroutine, which ends the process.
func divertsRoleRequest(c *sns.SNSConfig) bool {
	return c.Sigv4.RoleARN != "" && (!awsRegion.MatchString(c.Sigv4.Region) ||
		!reflect.DeepEqual(c.HTTPConfig, &commonconfig.DefaultHTTPClientConfig))
}

// settingsCheck checks one receiver, or the section global.
type settingsCheck struct {
	node          *yaml.Node
	values, bytes int
}

func (c *settingsCheck) check(v reflect.Value, path string) (err error) {
	c.values++
	if v.Kind() == reflect.String {
		c.bytes += v.Len()
	}
	if c.values > maxReceiverValues || c.bytes > maxReceiverBytes {
		return atLine(c.node, fmt.Errorf("settings exceed the limit of %d values or %d bytes, including inherited "+
			"settings", maxReceiverValues, maxReceiverBytes))
	}

	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return c.check(v.Elem(), path)
	case reflect.Slice:
		for i := 0; i < v.Len() && err == nil; i++ {
			err = c.check(v.Index(i), path)
		}
	case reflect.Map:
		for all := v.MapRange(); err == nil && all.Next(); {
			err = cmp.Or(c.check(all.Key(), path), c.check(all.Value(), join(path, all.Key().String())))
		}
	case reflect.Struct:
		for i := 0; i < v.NumField() && err == nil; i++ {
			if value := v.Field(i); value.CanInterface() && !value.IsZero() {
				err = c.checkField(value, path, yamlName(v.Type().Field(i)))
			}
		}
	}
	return err
}

func (c *settingsCheck) checkField(v reflect.Value, path, key string) error {
	path = join(path, key)
	reason := forbidden(key)
	if strings.HasSuffix(key, "key") && v.Kind() == reflect.String && v.Len() > maxKeyBytes {
		reason = fmt.Sprintf("it exceeds the limit of %d bytes", maxKeyBytes)
	}
	if reason == "" {
		return c.check(v, path)
	}
	found := append(find(c.node, func(at, _ string) bool { return at == path }), c.node)
	return atLine(found[0], fmt.Errorf("%s is not allowed: %s", path, reason))
}
