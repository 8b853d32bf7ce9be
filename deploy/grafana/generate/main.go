// Command generate converts the YAML files in deploy/grafana/source to the Grafana dashboards in
// deploy/grafana/dashboards. Run it with "go generate ./deploy/grafana/...". The README in
// deploy/grafana describes the source format.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"
)

//go:generate go run .

// The directories are relative to this package, in which go generate and go test run.
const (
	sourceDir = "../source"
	outputDir = "../dashboards"
)

func main() {
	files, err := generate()
	if err != nil {
		log.Fatal(err)
	}
	for path, content := range files {
		if err := os.WriteFile(path, content, 0o644); err != nil {
			log.Fatal(err)
		}
	}
}

// generate returns the JSON of each dashboard, by the path of its output file.
func generate() (map[string][]byte, error) {
	sources, err := filepath.Glob(filepath.Join(sourceDir, "*.yml"))
	if err != nil {
		return nil, err
	}

	files := map[string][]byte{}
	for _, path := range sources {
		uid := "duramen-" + strings.TrimSuffix(filepath.Base(path), ".yml")
		content, err := convert(path, uid)
		if err != nil {
			return nil, fmt.Errorf("convert %s: %w", path, err)
		}
		files[filepath.Join(outputDir, uid+".json")] = content
	}
	return files, nil
}

// convert reads one source file and returns the JSON of its dashboard.
func convert(path, uid string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var d dashboard
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	decoder.KnownFields(true)
	if err := decoder.Decode(&d); err != nil {
		return nil, err
	}
	if err := d.lint(); err != nil {
		return nil, err
	}

	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false) // Keeps the comparison operators in queries readable.
	encoder.SetIndent("", "  ")
	err = encoder.Encode(d.model(uid))
	return out.Bytes(), err
}
