package amconfig

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/prometheus/alertmanager/config"
	"github.com/prometheus/alertmanager/config/common"
	"github.com/prometheus/alertmanager/notify/email"
	commonconfig "github.com/prometheus/common/config"
)

// literalSettings lists the settings that Alertmanager does not expand. All other strings count as templates,
// so that a new setting cannot run a template without limits.
var literalSettings = []string{
	"http_config", "tls_config", "sigv4", "smarthost", "hello", "threading", "auth_username", "auth_password",
	"auth_secret", "auth_identity", "bot_token", "app_token", "alert_source_token", "token_id", "mrkdwn_in",
	"reopen_transition", "resolve_transition", "wont_fix_resolution",
}

// credentialSettings lists the templates that may contain a credential.
var credentialSettings = []string{
	"url", "api_url", "webhook_url", "api_key", "api_secret", "routing_key", "service_key", "token", "user_key",
}

// recipientSettings lists the other templates that select the recipient.
var recipientSettings = []string{
	"to", "from", "channel", "room_id", "topic_arn", "target_arn", "phone_number", "project", "issue_type",
	"corp_id", "agent_id", "to_user", "to_party", "to_tag",
}

// Field identifies a string in the settings of an integration.
type Field struct {
	Kind   string // of the integration
	Path   string // the YAML keys, such as "headers.Subject", without the indexes of lists
	Key    bool   // true for a key of the map at Path
	Secret bool   // true if Alertmanager declares the string as a secret
	URL    bool   // true for a parsed URL, which Integration.Rewrite cannot replace
}

// fieldAt converts a path from the root of a configuration. Outside of integrations, it returns the zero value.
func fieldAt(path string) Field {
	rest, inReceiver := strings.CutPrefix(path, "receivers.")
	if kind, rest, ok := strings.Cut(rest, "_configs."); ok && inReceiver && !strings.Contains(kind, ".") {
		return Field{Kind: kind, Path: rest}
	}
	return Field{}
}

func (f Field) setting() string {
	first, _, _ := strings.Cut(f.Path, ".")
	return first
}

// IsTemplate reports whether Alertmanager may expand the string.
func (f Field) IsTemplate() bool {
	switch {
	case f.Kind == "", f.URL, f.Kind == "rocketchat" && f.Path == "token", f.Kind == "victorops" && f.Path == "api_key":
		return false
	case f.Key && f.IsStructured():
		return f.Kind == "webhook" || f.Path != f.setting()
	case f.Key:
		return f.Path == "attributes"
	}
	return !slices.Contains(literalSettings, f.setting()) && !strings.HasSuffix(f.setting(), "_file")
}

// IsStructured reports whether the setting is free-form. Alertmanager parses its expanded values as YAML.
func (f Field) IsStructured() bool {
	s := f.setting()
	return s == "payload" || f.Kind == "pagerduty" && s == "details" || f.Kind == "jira" && s == "fields"
}

// IsCredential reports whether the string is a secret, or the URL of the receiver.
func (f Field) IsCredential() bool {
	isLink := f.Kind == "pushover" && f.Path == "url"
	return f.Secret || f.URL || slices.Contains(credentialSettings, f.Path) && !isLink
}

// IsAddress reports whether the string determines where a notification goes.
func (f Field) IsAddress() bool {
	return f.IsCredential() || slices.Contains(recipientSettings, f.Path)
}

// TemplateError returns err, unless it could quote a credential.
func (f Field) TemplateError(err error) error {
	if err != nil && f.IsCredential() {
		return errors.New("template is invalid or exceeds a limit (details could reveal a secret)")
	}
	return err
}

// Rewrite returns a receiver that has only this integration. The result is a deep copy in which each
// non-empty string has passed through replace.
func (in Integration) Rewrite(replace func(f Field, text string) string) config.Receiver {
	out := *in.settings
	list := integrationList(&out)
	settings := list.Index(0)
	if c, ok := reflect.TypeAssert[*email.EmailConfig](settings); ok {
		settings = reflect.ValueOf(withSubject(*c))
	}
	list.Set(reflect.Append(reflect.Zero(list.Type()), rewrite(settings, Field{Kind: in.Kind}, replace)))
	return out
}

// Default returns Alertmanager's default for the string at a path, or "".
func (in Integration) Default(path string) (text string) {
	defaults := reflect.New(integrationList(in.settings).Type().Elem().Elem())
	_ = defaults.Interface().(unmarshaler).UnmarshalYAML(decodeNothing) // Required settings are missing.
	if c, ok := reflect.TypeAssert[*email.EmailConfig](defaults); ok {
		defaults = reflect.ValueOf(withSubject(*c))
	}
	rewrite(defaults, Field{}, func(f Field, value string) string {
		if f.Path == path && !f.Key {
			text = value
		}
		return value
	})
	return text
}

// HTTPConfig returns the HTTP settings in a result of Rewrite, or nil for email.
func HTTPConfig(receiver *config.Receiver) *commonconfig.HTTPClientConfig {
	if field := integrationList(receiver).Index(0).Elem().FieldByName("HTTPConfig"); field.IsValid() {
		return field.Interface().(*commonconfig.HTTPClientConfig)
	}
	return nil
}

// withSubject adds the default subject, which Alertmanager adds only when it creates its client.
func withSubject(c email.EmailConfig) *email.EmailConfig {
	headers := map[string]string{"Subject": email.DefaultEmailSubject}
	maps.Copy(headers, c.Headers)
	c.Headers = headers
	return &c
}

// integrationList returns the field of a receiver that holds its only integration.
func integrationList(receiver *config.Receiver) reflect.Value {
	for _, list := range reflect.ValueOf(receiver).Elem().Fields() {
		if list.Kind() == reflect.Slice && list.Len() > 0 {
			return list
		}
	}
	return reflect.Value{}
}

func rewrite(v reflect.Value, f Field, replace func(Field, string) string) reflect.Value {
	out := reflect.New(v.Type()).Elem()
	out.Set(v)
	if v.IsZero() {
		return out
	}
	switch value := v.Interface().(type) {
	case url.URL:
		f.URL = true
		replace(f, value.String())
		return out
	case commonconfig.Secret, common.SecretTemplateURL:
		f.Secret = true
	}

	switch v.Kind() {
	case reflect.String:
		out.SetString(replace(f, v.String()))
	case reflect.Interface:
		out.Set(rewrite(v.Elem(), f, replace))
	case reflect.Pointer:
		out.Set(rewrite(v.Elem(), f, replace).Addr())
	case reflect.Slice:
		out.Set(reflect.MakeSlice(v.Type(), v.Len(), v.Len()))
		for i := range v.Len() {
			out.Index(i).Set(rewrite(v.Index(i), f, replace))
		}
	case reflect.Map:
		out.Set(reflect.MakeMap(v.Type()))
		for key, value := range v.Seq2() {
			// An empty key must extend the path too, because IsTemplate depends on the depth.
			below := Field{Kind: f.Kind, Path: join(f.Path, cmp.Or(fmt.Sprint(key), `""`))}
			out.SetMapIndex(rewrite(key, Field{Kind: f.Kind, Path: f.Path, Key: true}, replace),
				rewrite(value, below, replace))
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			if field.IsExported() {
				below := Field{Kind: f.Kind, Path: join(f.Path, yamlName(field))}
				out.FieldByIndex(field.Index).Set(rewrite(value, below, replace))
			}
		}
	}
	return out
}
