package deploy

import (
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramen/app"
	"github.com/duramendb/duramen/internal/settings/secret"
)

// secretValues returns Helm assignments of the secret "hunter2" for all secret settings in a section.
func secretValues(path string, section reflect.Type) (values []string) {
	switch {
	case section == reflect.TypeFor[secret.Text]():
		return []string{path + "=hunter2"}
	case section == reflect.TypeFor[secret.URLs]():
		return []string{path + `=http://a\,http://u:hunter2@b`, path + "={http://a,http://b?key=hunter2}"}
	case section.Kind() == reflect.Struct:
		for field := range section.Fields() {
			if name, _, _ := strings.Cut(field.Tag.Get("yaml"), ","); name != "-" {
				values = append(values, secretValues(strings.TrimSuffix(path+"."+name, "."), field.Type)...)
			}
		}
	}
	return values
}

// The list of settings comes from the configuration type, so a new secret cannot be forgotten.
func TestChartRejectsSecretsInValues(t *testing.T) {
	values := secretValues("settings", reflect.TypeFor[app.Config]())
	require.Contains(t, values, "settings.bucket.s3.secret_access_key=hunter2")
	elsewhere := strings.NewReplacer("settings.bucket.", "bucket.", "settings.limits.", "overrides.a.")
	for _, value := range values {
		if other := elsewhere.Replace(value); other != value {
			values = append(values, other)
		}
	}
	for _, value := range values {
		_, err := template(t, value)
		require.Error(t, err, value)
		require.Regexp(t, "must not be in the values|is set by the chart", err.Error(), value)
		require.NotContains(t, err.Error(), "hunter2")
	}

	render(t, "bucket.s3.session_token=,overrides.account_key.alertmanager_urls=http://a/alertmanager")
	render(t, "overrides.a.external_labels.account_key=prod")
}

func TestChartReadsOverridesFromSecret(t *testing.T) {
	out, err := template(t, "overridesSecret=limits")
	require.NoError(t, err)
	require.Equal(t, 2, strings.Count(string(out), `secretName: "limits"`), "the server and the check need the file")
	require.NotContains(t, string(out), "duramen-overrides")

	_, err = template(t, "overridesSecret=limits,overrides.a.ingestion_rate=1")
	require.ErrorContains(t, err, "set only one")
}

func TestChartPassesAlertmanagerSecretOnlyToRulers(t *testing.T) {
	// The counts include the hook that checks the configuration.
	for shape, pods := range map[string]int{"single": 2, "cluster": 4, "roles": 2} {
		out, err := template(t, "alertmanagerSecret=receivers,bucket.backend=s3,shape="+shape)
		require.NoError(t, err)
		for _, text := range []string{
			`{name: alertmanager, secret: {secretName: "receivers"}}`,
			"{name: alertmanager, mountPath: /etc/duramen/alertmanager,",
			"-ruler.alertmanager-config-file=/etc/duramen/alertmanager/alertmanager.yml",
		} {
			require.Equal(t, pods, strings.Count(string(out), text), "%s: %s", shape, text)
		}
	}

	_, err := template(t, "alertmanagerSecret=receivers,settings.ruler.alertmanager_config_file=other.yml")
	require.ErrorContains(t, err, "is set by the chart")
}

func TestChartRequiresTokensByDefault(t *testing.T) {
	for _, shape := range []string{"single", "cluster", "roles"} {
		values := "bucket.backend=s3,podMonitor.enabled=true,service.type=NodePort,shape=" + shape
		for _, w := range ofKind(render(t, values), "StatefulSet", "Deployment") {
			args := w.Spec.Template.Spec.Containers[0].Args
			require.Contains(t, args, "-auth.credentials-file=/etc/duramen/auth/credentials.yaml", shape)
		}
		out, err := template(t, values)
		require.NoError(t, err)
		require.Contains(t, string(out), `{name: "duramen-tokens", key: monitor-token}`)
		require.Equal(t, shape == "single", strings.Contains(string(out), "-default-tenant=anonymous"))

		out, err = template(t, values+",auth.exposeWithoutTokens=true")
		require.NoError(t, err)
		require.Contains(t, string(out), "-auth.external=true")
		require.NotContains(t, string(out), "duramen-tokens")
	}
}

// The suite sso runs the rendered credentials against a real API server.
func TestChartRejectsUnsafeSingleSignOn(t *testing.T) {
	const credential = "auth.credentials[0].name=a,"
	for values, want := range map[string]string{
		"auth.serviceAccountIssuer=x":                        "auth.credentials is empty",
		"auth.issuers[0].name=x":                             "auth.credentials is empty",
		credential + "auth.existingSecret=x":                 "has the whole credentials file",
		credential + "podMonitor.enabled=true":               "podMonitor needs a token",
		credential + "auth.issuers[0].login.client_secret=x": "contains a secret",
	} {
		_, err := template(t, values)
		require.ErrorContains(t, err, want, values)
	}

	out, err := template(t, credential+"auth.filesSecret=f,podMonitor.enabled=true,ingress.enabled=true,ingress.host=h")
	require.NoError(t, err)
	require.Equal(t, 2, strings.Count(string(out), "-auth.credentials-file="), "the server and the check")
	require.Contains(t, string(out), `{name: "f", key: monitor-token}`)
	require.NotContains(t, string(out), "serviceAccountToken:")
}

func TestChartRejectsRemovalOfLastCredential(t *testing.T) {
	renderEmpty := func(values string) error {
		_, err := output(t, helmPath(t), "template", "duramen", repoPath(t, "deploy/helm"),
			"--set-json", "auth.credentials=[]", "--set", values)
		return err
	}
	require.ErrorContains(t, renderEmpty("auth.exposeWithoutTokens=false"), "keep one credential")
	require.NoError(t, renderEmpty("auth.exposeWithoutTokens=true"))
	require.NoError(t, renderEmpty("auth.existingSecret=x"))

	for values, guarded := range map[string]bool{
		"auth.credentials=null": true, "auth.exposeWithoutTokens=true": false, "auth.existingSecret=x": false,
	} {
		out, err := template(t, values)
		require.NoError(t, err)
		require.Equal(t, guarded, strings.Contains(string(out), "-tokens-secret=duramen-tokens"), values)
	}
}
