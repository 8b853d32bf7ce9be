package structure

import (
	"regexp"
	"strings"
	"testing"
)

// The YAML library has a quadratic cost for some inputs, so it must not receive a request body directly.
func TestOnlyReviewedCodeDecodesYAML(t *testing.T) {
	decodes := regexp.MustCompile(`\b(yaml\.(Unmarshal|NewDecoder)|settings\.(Decode|Parse)|rulefmt\.Parse)\w*\(`)
	// Except for yamlcost.go, this code reads only the files and flags of an operator.
	reviewed := regexp.MustCompile(`^(cmd/duramenctl/|deploy/|test/|tools/|tenant/|internal/settings/|` +
		`tenant/inputcost/yamlcost/|protocol/httpserver/webconfig\.go|ruler/rulestore/(parse|yamlcost)\.go)`)
	forEachFile(t, func(path string, data []byte) {
		isProgram := strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go")
		if isProgram && !reviewed.MatchString(path) && decodes.Match(data) {
			t.Errorf("%s decodes YAML; bound the input of a tenant with package yamlcost", path)
		}
	})
}
