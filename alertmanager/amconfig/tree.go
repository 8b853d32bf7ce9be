package amconfig

import (
	"strings"

	"go.yaml.in/yaml/v3"
)

// The functions in this file follow aliases, so the tree must have passed package yamlcost.

// entry is a key of a YAML mapping with its value.
type entry struct{ key, value *yaml.Node }

func resolve(node *yaml.Node) *yaml.Node {
	switch node.Kind {
	case yaml.AliasNode:
		return node.Alias
	case yaml.DocumentNode:
		return resolve(node.Content[0])
	}
	return node
}

// entries returns the entries of a mapping. It includes merged entries even if they are overridden, because
// Alertmanager decodes them too.
func entries(node *yaml.Node) (all []entry) {
	node = resolve(node)
	for i := 0; node.Kind == yaml.MappingNode && i < len(node.Content); i += 2 {
		key, value := resolve(node.Content[i]), resolve(node.Content[i+1])
		if key.Value != "<<" || value.Kind == yaml.ScalarNode {
			all = append(all, entry{key, value})
			continue
		}
		all = append(all, entries(value)...)
		for _, merged := range items(value) {
			all = append(all, entries(merged)...)
		}
	}
	return all
}

func items(node *yaml.Node) []*yaml.Node {
	if node = resolve(node); node.Kind == yaml.SequenceNode {
		return node.Content
	}
	return nil
}

// child returns the value of a key, or an empty node on the line of the mapping.
func child(node *yaml.Node, key string) *yaml.Node {
	found := &yaml.Node{Line: node.Line}
	for _, e := range entries(node) {
		if e.key.Value == key {
			found = e.value
		}
	}
	return found
}

// item returns an item of a list, or an empty node on the line of the list.
func item(node *yaml.Node, i int) *yaml.Node {
	if all := items(node); i < len(all) {
		return all[i]
	}
	return &yaml.Node{Line: node.Line}
}

// walk visits node and all values below it, and stops at the first error. A path consists of keys, without the
// indexes of lists. All routes have the path "route".
func walk(node *yaml.Node, path string, visit func(path string, node *yaml.Node) error) error {
	if path == "route.routes" {
		path = "route"
	}
	if err := visit(path, resolve(node)); err != nil {
		return err
	}
	for _, e := range entries(node) {
		if err := walk(e.value, join(path, e.key.Value), visit); err != nil {
			return err
		}
	}
	for _, value := range items(node) {
		if err := walk(value, path, visit); err != nil {
			return err
		}
	}
	return nil
}

// find returns the nodes that satisfy a condition.
func find(root *yaml.Node, matches func(path, value string) bool) (found []*yaml.Node) {
	_ = walk(root, "", func(path string, node *yaml.Node) error { // The visitor returns no error.
		if matches(path, node.Value) {
			found = append(found, node)
		}
		return nil
	})
	return found
}

// join appends a key to a path. It truncates long paths, which only keys of the user's choice can cause.
func join(path, key string) string {
	const maxPathBytes = 128
	if key == "" || len(path) >= maxPathBytes {
		return path
	}
	return strings.TrimPrefix(path+"."+key[:min(len(key), maxPathBytes)], ".")
}
