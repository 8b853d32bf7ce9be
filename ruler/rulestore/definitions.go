package rulestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// maxParsedBodies limits the rule groups of all tenants that are parsed at a time.
	maxParsedBodies = 4
	// maxParseTime limits the time for which one group holds such a slot.
	maxParseTime = 30 * time.Second
)

// Clients such as mimirtool and Grafana detect missing rule groups by these exact messages.
var (
	errNoGroups = errkind.New(errkind.NotFound, "no rule groups found")
	errNoGroup  = errkind.New(errkind.NotFound, "group does not exist")
)

// Handler returns the Cortex- and Mimir-compatible rule configuration API for the request's tenant.
// It serves GET, POST and DELETE requests for prefix and all paths below it.
func (s *Store) Handler(prefix string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenantID, err := tenant.FromContext(r.Context())
		var names []string
		if err == nil {
			// Names may contain slashes, which only the escaped path distinguishes from separators.
			names, err = pathNames(strings.TrimPrefix(r.URL.EscapedPath(), prefix))
		}
		if err == nil {
			switch r.Method {
			case http.MethodPost:
				err = s.serveStore(w, r, tenantID, strings.Join(names, "/"))
			case http.MethodDelete:
				err = s.serveDelete(w, r, tenantID, names)
			default:
				err = s.serveGet(w, r, tenantID, names)
			}
		}
		if err != nil {
			writeError(w, err)
		}
	})
}

// pathNames splits an escaped URL path at its slashes and unescapes each element.
func pathNames(path string) ([]string, error) {
	path = strings.Trim(path, "/")
	if path == "" {
		return nil, nil
	}
	names := strings.Split(path, "/")
	for i := range names {
		name, err := url.PathUnescape(names[i])
		if err != nil {
			return nil, errkind.Wrap(errkind.Invalid, err)
		}
		names[i] = name
	}
	return names, nil
}

// findByPath returns the index of the rule group that a URL path identifies, or -1. The "names"
// argument holds the path's segments. Some clients and proxies do not escape the slashes in a name,
// so findByPath accepts every way to split the segments into a namespace and a group name. The shortest
// namespace wins.
func findByPath(groups []Group, names []string) int {
	path := strings.Join(names, "/")
	isSeparator := make([]bool, len(path)+1) // false for an escaped slash
	end := -1
	for _, name := range names {
		end += len(name) + 1
		isSeparator[end] = true
	}

	found := -1
	for i := range groups {
		g := &groups[i]
		n := len(g.Namespace)
		matches := n < len(path) && isSeparator[n] && path[:n] == g.Namespace && path[n+1:] == g.Name
		if matches && (found < 0 || n < len(groups[found].Namespace)) {
			found = i
		}
	}
	return found
}

func (s *Store) serveGet(w http.ResponseWriter, r *http.Request, tenantID string, names []string) error {
	set, err := s.Get(r.Context(), tenantID)
	if err != nil {
		return err
	}
	if at := findByPath(set.Groups, names); at >= 0 {
		g := set.Groups[at]
		return s.respond(w, r, tenantID, []Group{g}, func(out *yamlStream) { out.group(&g, "", false) })
	}

	namespace := strings.Join(names, "/")
	var found []Group // A slow client must not keep the other groups in memory.
	for _, g := range set.Groups {
		if len(names) == 0 || g.Namespace == namespace {
			found = append(found, g)
		}
	}
	switch {
	case len(found) > 0:
		return s.respond(w, r, tenantID, found, func(out *yamlStream) { out.namespaces(found, "") })
	case len(names) == 0: // Grafana Alloy stores no rules if its first list fails.
		return s.respond(w, r, tenantID, nil, func(out *yamlStream) { out.write("{}\n", "") })
	case len(names) > 1:
		return errNoGroup
	default:
		return errNoGroups
	}
}

// respond streams a YAML response with the given groups, and charges it until it is sent.
func (s *Store) respond(
	w http.ResponseWriter, r *http.Request, tenantID string, groups []Group, write func(*yamlStream),
) error {
	if err := checkComplete(groups); err != nil {
		return err
	}
	charge := s.accounts.NewCharge(tenantID, memaccount.Requests)
	defer charge.Release()
	if err := s.chargeRequest(&charge, tenantID, streamBytes(groups)); err != nil {
		return err
	}
	s.streamYAML(r.Context(), w, write)
	return nil
}

// checkComplete returns an error if a group is omitted. Tools would mistake a partial list for all rules.
func checkComplete(groups []Group) error {
	for i := range groups {
		if err := groups[i].OmittedError(); err != nil {
			return err
		}
	}
	return nil
}

// chargeRequest resizes the charge of a request. The error is not retryable if the request can never fit.
func (s *Store) chargeRequest(charge *memaccount.Charge, tenantID string, n int64) error {
	err := charge.Resize(n)
	if n > s.accounts.Limit(tenantID) {
		return errkind.Wrap(errkind.Unprocessable, err)
	}
	return err
}

func (s *Store) serveStore(w http.ResponseWriter, r *http.Request, tenantID, namespace string) error {
	if namespace == "" {
		return errkind.New(errkind.Invalid,
			"no namespace in the request path; send the rule group to <this URL>/<namespace>")
	}
	if !utf8.ValidString(namespace) {
		return errkind.New(errkind.Invalid, "namespace %q is not valid UTF-8", namespace)
	}

	charge := s.accounts.NewCharge(tenantID, memaccount.Requests)
	defer charge.Release()
	spec, err := s.readGroup(w, r, tenantID, &charge)
	if err != nil {
		return err
	}
	group := spec.In(namespace)
	if err := s.chargeRequest(&charge, tenantID, group.Bytes()); err != nil {
		return err
	}
	if err := tenant.CheckRuleSources(s.limits, tenantID, group.Sources()); err != nil {
		return err
	}
	if err := s.checkLoadable(tenantID, &group); err != nil {
		return err
	}
	return s.serveChange(w, r, tenantID, func(groups []Group) ([]Group, error) {
		if at := find(groups, namespace, group.Name); at >= 0 {
			groups[at] = group
			return groups, nil
		}
		return append(groups, group), nil
	})
}

// readGroup reads and validates the rule group in a request body, and adds the memory for that to charge.
// A tenant parses one group at a time, because the size of a body does not bound its CPU time.
func (s *Store) readGroup(
	w http.ResponseWriter, r *http.Request, tenantID string, charge *memaccount.Charge,
) (Spec, error) {
	release, err := s.bodies.Acquire(r.Context(), admission.Request{Tenant: tenantID})
	if err != nil {
		return Spec{}, err
	}
	defer release()

	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, MaxGroupBytes))
	if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
		return Spec{}, groupTooLarge(MaxGroupBytes, "bytes")
	}
	if err != nil {
		return Spec{}, errkind.New(errkind.Invalid, "read rule group from the request body: %w", err)
	}

	ctx, cancel := context.WithTimeoutCause(r.Context(), maxParseTime, errkind.New(errkind.Unprocessable,
		"validating the rule group took more than %s; split it into smaller groups", maxParseTime))
	defer cancel()
	return parseGroup(body, s.expressions, func(bytes int64) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return s.chargeRequest(charge, tenantID, charge.Bytes()+bytes)
	})
}

func (s *Store) serveDelete(w http.ResponseWriter, r *http.Request, tenantID string, names []string) error {
	return s.serveChange(w, r, tenantID, func(groups []Group) ([]Group, error) {
		if len(names) > 1 { // Never delete a namespace here, because the last element may be a group name.
			at := findByPath(groups, names)
			if at < 0 {
				return nil, errNoGroup
			}
			return slices.Delete(groups, at, at+1), nil
		}
		remaining := slices.DeleteFunc(slices.Clone(groups),
			func(g Group) bool { return len(names) == 1 && g.Namespace == names[0] })
		if len(remaining) == len(groups) {
			return nil, errNoGroups
		}
		return remaining, nil
	})
}

// serveChange applies change to the tenant's rules, and responds with status 202 once the result is
// stored.
func (s *Store) serveChange(
	w http.ResponseWriter, r *http.Request, tenantID string, change func([]Group) ([]Group, error),
) error {
	if _, err := s.Update(r.Context(), tenantID, change); err != nil {
		return err
	}
	writeSuccess(w, http.StatusAccepted)
	return nil
}

// DeleteTenantHandler returns the handler for POST /ruler/delete_tenant_config, which deletes all
// rule groups of the request's tenant.
func (s *Store) DeleteTenantHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenantID, err := tenant.FromContext(r.Context())
		if err == nil {
			err = s.DeleteTenant(r.Context(), tenantID)
		}
		if err != nil {
			writeError(w, err)
			return
		}
		w.WriteHeader(http.StatusOK)
	})
}

// AllGroupsHandler returns the handler for GET /ruler/rule_groups, which lists the rule groups of
// all tenants as YAML.
func (s *Store) AllGroupsHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := s.serveAll(r.Context(), w)
		if err != nil {
			writeError(w, err)
		}
	})
}

func (s *Store) serveAll(ctx context.Context, w http.ResponseWriter) error {
	sets, err := s.Sets(ctx)
	if err != nil {
		return err
	}
	maps.DeleteFunc(sets, func(_ string, set *Set) bool { return len(set.Groups) == 0 })
	for id, set := range sets {
		if err := checkComplete(set.Groups); err != nil {
			return fmt.Errorf("tenant %s: %w", id, err)
		}
	}
	s.streamYAML(ctx, w, func(out *yamlStream) {
		if len(sets) == 0 {
			out.write(out.marshal(sets), "")
		}
		for _, id := range slices.Sorted(maps.Keys(sets)) {
			out.key(id, "")
			out.namespaces(sets[id].Groups, indentStep)
		}
	})
	return nil
}

// writeSuccess writes the success response that Cortex and Mimir clients expect.
func writeSuccess(w http.ResponseWriter, status int) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	// An error means that the client has disconnected.
	_, _ = io.WriteString(w, `{"status":"success","data":null,"errorType":"","error":""}`)
}

func writeError(w http.ResponseWriter, err error) {
	errkind.SetRetryAfter(w.Header(), err)
	http.Error(w, err.Error(), errkind.Of(err).HTTPStatus())
}
