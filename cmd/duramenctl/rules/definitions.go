package rules

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/settings/yamltext"
	"github.com/duramendb/duramen/ruler/rulestore"
)

const definitionsPath = "/prometheus/config/v1/rules"

// fetchGroups returns the tenant's rule groups from the server, sorted by namespace.
func fetchGroups(ctx context.Context, server *cli.Server) (all []rulestore.Group, _ error) {
	res, err := server.Request(ctx, definitionsPath, nil)
	switch {
	case err != nil:
		return nil, err
	case res.Status == http.StatusNotFound && strings.Contains(string(res.Body), "no rule groups found"):
		return nil, nil // Cortex responds like this.
	case res.Status != http.StatusOK:
		return nil, res.Error()
	}

	var found map[string][]rulestore.Spec
	if err := yaml.Unmarshal(res.Body, &found); err != nil {
		return nil, fmt.Errorf("invalid rule list from %s%s (check -url): %w", server.URL, definitionsPath, err)
	}
	for _, namespace := range slices.Sorted(maps.Keys(found)) {
		for _, g := range found[namespace] {
			all = append(all, g.In(namespace))
		}
	}
	return all, nil
}

// send sends a request that changes rules to the ruler configuration API. The names arguments are
// the namespace and, optionally, the rule group. If the server rejects only this change, the error
// matches cli.ErrCheckFailed, and the caller may continue with other changes.
func send(ctx context.Context, server *cli.Server, method, body string, names ...string) error {
	path := []string{definitionsPath}
	for _, name := range names {
		path = append(path, url.PathEscape(name))
	}
	res, err := server.Send(ctx, method, strings.Join(path, "/"), "application/yaml", []byte(body))
	switch {
	case err != nil || res.Status == http.StatusAccepted:
		return err
	case res.Status/100 == 4 && res.Status != http.StatusTooManyRequests:
		return cli.CheckFailed(res.Error())
	default:
		return res.Error()
	}
}

// change is the creation, update or deletion of a rule group. old is nil for a creation, and new is
// nil for a deletion.
type change struct{ old, new *rulestore.Group }

// findGroup searches a list of rule groups for the group with the same namespace and name as the
// given group. It returns nil if there is none.
func findGroup(all []rulestore.Group, like *rulestore.Group) *rulestore.Group {
	for i := range all {
		if all[i].Namespace == like.Namespace && all[i].Name == like.Name {
			return &all[i]
		}
	}
	return nil
}

// groupYAML returns g in the YAML format of rule files and the ruler API.
func groupYAML(g *rulestore.Group) string {
	data, err := yamltext.Marshal(g.Spec())
	if err != nil {
		return err.Error() // Marshaling cannot fail for a group that was parsed from YAML.
	}
	return string(data)
}

// planChanges returns the changes that turn the server's rule groups (have) into the desired rule
// groups (want). Creations and updates come before deletions. Groups that are not desired are deleted
// if prune returns true for their namespace.
func planChanges(have, want []rulestore.Group, prune func(namespace string) bool) (changes []change) {
	for i := range want {
		if old := findGroup(have, &want[i]); old == nil || groupYAML(old) != groupYAML(&want[i]) {
			changes = append(changes, change{old, &want[i]})
		}
	}
	for i := range have {
		if findGroup(want, &have[i]) == nil && prune(have[i].Namespace) {
			changes = append(changes, change{&have[i], nil})
		}
	}
	return changes
}

// printChanges prints changes as a diff. If there is at least one change, it returns an error that
// matches cli.ErrCheckFailed.
func printChanges(w io.Writer, changes []change) error {
	var diffErr error
	for _, c := range changes {
		diffErr = fmt.Errorf("%d rule groups differ from the server's stored rules", len(changes))
		mark, g := "~", c.new
		if c.old == nil {
			mark = "+"
		} else if c.new == nil {
			mark, g = "-", c.old
		}
		fmt.Fprintf(w, "%s group %q in namespace %q, %d rules\n", mark, g.Name, g.Namespace, len(g.Rules))
		if mark == "~" {
			printUnique(w, "-", c.old, c.new)
			printUnique(w, "+", c.new, c.old)
		}
	}
	return cli.CheckFailed(diffErr)
}

// printUnique prints one side of a diff between two versions of a rule group. It prints the rules
// that only g has, and the settings of g if they differ. The "mark" argument, such as "+" or "-",
// is the prefix of each line.
func printUnique(w io.Writer, mark string, g, other *rulestore.Group) {
	if len(g.SourceTenants) > 0 && !slices.Equal(g.SourceTenants, other.SourceTenants) {
		fmt.Fprintf(w, "  %s source_tenants: [%s]\n", mark, strings.Join(g.SourceTenants, ", "))
	}

	// The source tenants are omitted here, because their list items look like the start of a rule.
	parts := func(g *rulestore.Group) []string {
		return strings.Split(strings.TrimSpace(groupYAML(&rulestore.Group{RuleGroup: g.RuleGroup})), "\n    - ")
	}
	otherParts := parts(other)
	for _, part := range parts(g) {
		if !slices.Contains(otherParts, part) {
			fmt.Fprintf(w, "  %s %s\n", mark, strings.ReplaceAll(part, "\n      ", "\n  "+mark+" "))
		}
	}
}

// maxConcurrentChanges is the maximum number of rule group changes that are sent to the server
// concurrently. The server batches concurrent changes into one write.
const maxConcurrentChanges = 50

// apply sends changes to the server and prints a summary. If the server rejects a change, apply
// continues with the remaining uploads, but deletes no groups.
func apply(ctx context.Context, w io.Writer, server *cli.Server, changes []change) error {
	stored := 0
	for stored < len(changes) && changes[stored].new != nil {
		stored++
	}

	var mu sync.Mutex
	var problems []error
	// Delete groups only after their replacements have been stored.
	for _, part := range [][]change{changes[:stored], changes[stored:]} {
		if len(problems) > 0 && len(part) > 0 {
			fmt.Fprintf(w, "%d groups were not deleted, because a rejected group may replace them\n", len(part))
			changes = changes[:stored]
			break
		}
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(maxConcurrentChanges)
		for _, c := range part {
			g.Go(func() error {
				err := c.apply(ctx, server)
				if errors.Is(err, cli.ErrCheckFailed) {
					mu.Lock()
					defer mu.Unlock()
					problems, err = append(problems, err), nil
				}
				return err
			})
		}
		if err := g.Wait(); err != nil {
			return fmt.Errorf("updating rule groups stopped: %w (run the command again to resume)", err)
		}
	}

	_, err := fmt.Fprintf(w, "%d groups changed, %d rejected\n", len(changes)-len(problems), len(problems))
	return cmp.Or(err, cli.CheckFailed(errors.Join(problems...)))
}

func (c change) apply(ctx context.Context, server *cli.Server) error {
	if c.new == nil {
		return send(ctx, server, http.MethodDelete, "", c.old.Namespace, c.old.Name)
	}
	if err := send(ctx, server, http.MethodPost, groupYAML(c.new), c.new.Namespace); err != nil {
		return fmt.Errorf("upload rule group %q in namespace %q: %w", c.new.Name, c.new.Namespace, err)
	}
	return nil
}
