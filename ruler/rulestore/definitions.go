package rulestore

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/prometheus/prometheus/model/rulefmt"

	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/yamltext"
	"github.com/duramendb/duramen/tenant"
)

// bodyTimeout is how long a client may take to send a group.
const bodyTimeout = time.Minute

// Clients know "there is none" by these texts.
var (
	errNoGroups = errkind.New(errkind.NotFound, "no rule groups found")
	errNoGroup  = errkind.New(errkind.NotFound, "group does not exist")
)

// Handler serves the definitions of the request's tenant, as Cortex and Mimir do, at prefix and everything below it. It takes GET,
// POST and DELETE.
func (s *Store) Handler(prefix string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenantID, err := tenant.FromContext(r.Context())
		var names []string
		if err == nil {
			// Names may have slashes: only the escaped path tells them from those between names.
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

// pathNames returns what stands between the slashes of an escaped path.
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

// findByPath returns the place of the group that a path names, or -1. Some clients and proxies send the slashes of a name as they are,
// so that the namespace may end at any of them.
func findByPath(groups []Group, names []string) int {
	for end := 1; end < len(names); end++ {
		if at := find(groups, strings.Join(names[:end], "/"), strings.Join(names[end:], "/")); at >= 0 {
			return at
		}
	}
	return -1
}

func (s *Store) serveGet(w http.ResponseWriter, r *http.Request, tenantID string, names []string) error {
	set, err := s.Get(r.Context(), tenantID)
	if err != nil {
		return err
	}
	if at := findByPath(set.Groups, names); at >= 0 {
		return writeYAML(w, set.Groups[at].RuleGroup)
	}
	found := byNamespace(set.Groups)
	if len(names) > 0 {
		namespace := strings.Join(names, "/")
		found = map[string][]rulefmt.RuleGroup{namespace: found[namespace]}
		if len(found[namespace]) == 0 {
			found = nil
		}
	}
	switch {
	case len(found) > 0:
		return writeYAML(w, found)
	case len(names) > 1:
		return errNoGroup
	default:
		return errNoGroups
	}
}

func byNamespace(groups []Group) map[string][]rulefmt.RuleGroup {
	found := map[string][]rulefmt.RuleGroup{}
	for i := range groups {
		found[groups[i].Namespace] = append(found[groups[i].Namespace], groups[i].RuleGroup)
	}
	return found
}

func (s *Store) serveStore(w http.ResponseWriter, r *http.Request, tenantID, namespace string) error {
	if namespace == "" {
		return errkind.New(errkind.Invalid, "no namespace: send the group to <this URL>/<namespace>")
	}
	if !utf8.ValidString(namespace) {
		return errkind.New(errkind.Invalid, "namespace %q is not valid UTF-8", namespace)
	}
	group, err := s.readGroup(w, r, tenantID)
	if err != nil {
		return err
	}
	return s.serveChange(w, r, tenantID, func(groups []Group) ([]Group, error) {
		if at := find(groups, namespace, group.Name); at >= 0 {
			groups[at].RuleGroup = group
			return groups, nil
		}
		return append(groups, Group{Namespace: namespace, RuleGroup: group}), nil
	})
}

// readGroup reads the group in a request's body. Bytes of all bodies at a time are bounded, and of those of one tenant, for reading
// YAML takes much more memory than it has.
func (s *Store) readGroup(w http.ResponseWriter, r *http.Request, tenantID string) (rulefmt.RuleGroup, error) {
	size := r.ContentLength
	if size < 0 {
		size = maxGroupBytes
	}
	release, err := s.bodies.Acquire(r.Context(), admission.Request{Tenant: tenantID, Weight: max(1, min(size, maxGroupBytes))})
	if err != nil {
		return rulefmt.RuleGroup{}, err
	}
	defer release()
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout)) // only a test's writer does not support it
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxGroupBytes))
	if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
		return rulefmt.RuleGroup{}, errkind.New(errkind.TooLarge, "the rule group has more than %d bytes; split it", maxGroupBytes)
	}
	if err != nil {
		return rulefmt.RuleGroup{}, errkind.New(errkind.Invalid, "read the rule group: %w", err)
	}
	return parseGroup(body, s.expressions)
}

func (s *Store) serveDelete(w http.ResponseWriter, r *http.Request, tenantID string, names []string) error {
	return s.serveChange(w, r, tenantID, func(groups []Group) ([]Group, error) {
		if len(names) > 1 { // never a namespace, which might be what is left of a group's name
			at := findByPath(groups, names)
			if at < 0 {
				return nil, errNoGroup
			}
			return slices.Delete(groups, at, at+1), nil
		}
		left := slices.DeleteFunc(slices.Clone(groups), func(g Group) bool { return len(names) == 1 && g.Namespace == names[0] })
		if len(left) == len(groups) {
			return nil, errNoGroups
		}
		return left, nil
	})
}

// serveChange answers 202 when a change is stored.
func (s *Store) serveChange(w http.ResponseWriter, r *http.Request, tenantID string, change func([]Group) ([]Group, error)) error {
	if _, err := s.Update(r.Context(), tenantID, change); err != nil {
		return err
	}
	writeSuccess(w, http.StatusAccepted)
	return nil
}

// DeleteTenantHandler answers POST /ruler/delete_tenant_config: the request's tenant has no rules any more.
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

// AllGroupsHandler answers GET /ruler/rule_groups with the groups of all tenants, in YAML.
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
	all := map[string]map[string][]rulefmt.RuleGroup{}
	for id, set := range sets {
		if len(set.Groups) > 0 {
			all[id] = byNamespace(set.Groups)
		}
	}
	return writeYAML(w, all)
}

// writeYAML answers with v. Fields that are not set are left out: Grafana refuses those that it does not know.
func writeYAML(w http.ResponseWriter, v any) error {
	data, err := yamltext.Marshal(v)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/yaml")
	_, _ = w.Write(data) // the client is gone when this fails
	return nil
}

// writeSuccess answers with what the peers' clients take for a success.
func writeSuccess(w http.ResponseWriter, status int) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, `{"status":"success","data":null,"errorType":"","error":""}`) // the client is gone when this fails
}

func writeError(w http.ResponseWriter, err error) {
	errkind.SetRetryAfter(w.Header(), err)
	http.Error(w, err.Error(), errkind.Of(err).HTTPStatus())
}
