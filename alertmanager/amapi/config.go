package amapi

import (
	"bytes"
	"context"
	"net/http"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/go-openapi/strfmt"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/internal/errkind"
)

// upstreamVersion is the version of the Alertmanager library. amtool warns if its own version differs.
const upstreamVersion = "0.35.1"

func (c *call) getConfig(context.Context) error {
	d, version, err := c.tenant.Definition()
	if err != nil {
		return err
	}
	c.response.Header.Set("ETag", strconv.Quote(version))
	if d.Text == "" {
		return errkind.New(errkind.NotFound, "alertmanager storage object not found") // Grafana expects this text.
	}

	files := map[string]*yaml.Node{}
	for name, text := range d.Templates {
		files[name] = textNode(text)
	}
	body, err := yaml.Marshal(object{"template_files": files, "alertmanager_config": textNode(d.Text)})
	if err != nil {
		return err
	}
	c.response.Header.Set("Content-Type", "application/yaml")
	return c.write(body...)
}

// textNode returns the YAML node of a file. The library writes a wrong block if the text starts with white space.
// With very many lines, the indentation would make the document too large to upload again.
func textNode(text string) *yaml.Node {
	node := &yaml.Node{}
	node.SetString(text)
	if strings.Count(text, "\n") > len(text)/10 || strings.TrimLeftFunc(text, unicode.IsSpace) != text {
		node.Style = yaml.DoubleQuotedStyle
	}
	return node
}

func (c *call) postConfig(ctx context.Context) error {
	var d amconfig.Definition
	err := c.tenant.Compute(ctx, alertmanager.Changes, func() (err error) {
		d, err = amconfig.Decode(c.Body, c.reserver())
		return err
	})
	if err != nil {
		return err
	}
	c.response.Status = http.StatusCreated
	c.warnIfExternal()
	return c.setConfig(ctx, &d)
}

func (c *call) deleteConfig(ctx context.Context) error { return c.setConfig(ctx, nil) }

func (c *call) setConfig(ctx context.Context, d *amconfig.Definition) error {
	var versions []string
	if c.IfMatch != "" {
		for tag := range strings.SplitSeq(c.IfMatch, ",") { // A proxy that compresses makes the tag weak.
			versions = append(versions, strings.Trim(strings.TrimPrefix(strings.TrimSpace(tag), "W/"), `"`))
		}
	}
	warning, err := c.tenant.SetDefinition(ctx, d, c.Local, versions)
	c.warn(warning)
	return err
}

func (c *call) external() bool { return len(c.notifier.Alertmanagers(c.Tenant)) > 0 }

func (c *call) warnIfExternal() {
	if c.external() {
		c.warn("the change does not affect the alerts of rules, because alertmanager_urls is set")
	}
}

func (c *call) getStatus(context.Context) error {
	config := c.tenant.Config()
	if !c.tenant.MaySee(config) {
		config = amconfig.Empty()
	}
	return c.writeJSON(object{
		"cluster": object{"status": "ready", "peers": []any{}},
		"config":  object{"original": config.Redacted()},
		"uptime":  strfmt.DateTime(c.started.UTC()),
		"versionInfo": object{
			"version": upstreamVersion, "goVersion": runtime.Version(),
			"revision": "", "branch": "", "buildUser": "", "buildDate": "",
		},
	})
}

func (c *call) getReceivers(ctx context.Context) error {
	config := c.tenant.Config()
	selected, err := c.selectReceivers(ctx, config)
	if err != nil {
		return err
	}
	names := slices.DeleteFunc(slices.Clone(config.Receivers), func(name string) bool {
		return !selected[name] || !c.tenant.MaySee(config) && name != config.Root.RouteOpts.Receiver
	})
	return c.writeList(ctx, len(names), func(i int) error {
		return c.writeJSON(object{"name": names[i], "labels": config.ReceiverLabels[names[i]]})
	})
}

// testReceiver tests a receiver of the configuration in the body, or else of the stored configuration.
func (c *call) testReceiver(ctx context.Context) error {
	if err := c.tenant.Refresh(ctx); err != nil {
		return err
	}
	var config *amconfig.Config
	err := c.tenant.Compute(ctx, alertmanager.Changes, func() error {
		if len(bytes.TrimSpace(c.Body)) == 0 {
			return nil
		}
		d, err := amconfig.Decode(c.Body, c.reserver())
		if err == nil {
			config, err = amconfig.Parse(d, c.reserver())
		}
		return err
	})
	if err != nil {
		return err
	}
	deliveries, err := c.tenant.SendTest(ctx, config, c.Local, c.params.Get("receiver"))
	if err != nil {
		return err
	}
	return c.writeJSON(object{"deliveries": deliveries})
}
