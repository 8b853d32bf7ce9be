package rulefile

import (
	"errors"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/ruler/rulestore"
)

// Files holds all inputs of a command.
type Files []File

// Groups returns the rule groups in the order of the input.
func (files Files) Groups() (all []rulestore.Group) {
	for _, f := range files {
		all = append(all, f.Groups...)
	}
	return all
}

// Defines reports whether a rule group or a PrometheusRule has the given rule namespace.
func (files Files) Defines(namespace string) bool {
	return slices.ContainsFunc(files, func(f File) bool {
		return slices.Contains(f.Objects, namespace) ||
			slices.ContainsFunc(f.Groups, func(g rulestore.Group) bool { return g.Namespace == namespace })
	})
}

// CheckFound returns an error if the input has no PrometheusRule, although needObjects is set or the input
// consists of Kubernetes objects.
func (files Files) CheckFound(needObjects bool) error {
	expected := needObjects
	for _, f := range files {
		if len(f.Objects) > 0 || f.plain && !needObjects {
			return nil
		}
		expected = expected || f.documents > 0
	}
	if expected {
		return errors.New("the input contains no PrometheusRule objects")
	}
	return nil
}

// CheckComplete returns an error if an input may be the output of a failed command. Callers must not delete
// the rules that such an input lacks.
func (files Files) CheckComplete(allowEmptyList bool) error {
	for _, f := range files {
		switch {
		case f.documents == 0:
			return f.emptyError()
		case f.noGroups:
			return fmt.Errorf(`%s: the list "groups" is missing; for a file without rules, write "groups: []"`, f.Name)
		case f.emptyList && !allowEmptyList:
			return fmt.Errorf("%s: the list is empty or has only other kinds, which kubectl also prints after an "+
				"error; if all objects were deleted, set -allow-empty", f.Name)
		case f.piped && f.unlisted:
			return fmt.Errorf("%s: separate objects in a pipe may be truncated; "+
				"pass the list that kubectl get prints, or a regular file", f.Name)
		case f.piped && f.blank:
			return fmt.Errorf("%s: a YAML document in the pipe is empty; check the commands that wrote it", f.Name)
		}
	}
	return nil
}

func (f *File) emptyError() error {
	return fmt.Errorf("%s: the input is empty; check the command that wrote it", f.Name)
}

func (files Files) checkDuplicates() error {
	var problems []error
	objects, groups := map[string]bool{}, map[[2]string]bool{}
	for _, f := range files {
		for _, id := range f.Objects {
			if objects[id] {
				problems = append(problems, fmt.Errorf("%s: PrometheusRule %s is defined more than once", f.Name, id))
			}
			objects[id] = true
		}
		for _, g := range f.Groups {
			id := [2]string{g.Namespace, g.Name}
			if groups[id] {
				problems = append(problems,
					fmt.Errorf("%s: group %q in namespace %q is defined more than once", f.Name, g.Name, g.Namespace))
			}
			groups[id] = true
		}
	}
	return errors.Join(problems...)
}
