package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// ingesterLabel marks the pods and StatefulSets that run an ingester.
const ingesterLabel = "duramen/ingester"

// chartLabel holds the name of the chart, or its alias.
const chartLabel = "duramen/chart"

// errNotFound is returned if a Kubernetes object does not exist.
var errNotFound = errors.New("not found")

// errRevoked is returned if the API server rejects the token. Helm deletes the service account of a
// hook when it times out and when the next operation begins, so a retry cannot succeed.
var errRevoked = errors.New("the API server has rejected the credentials; " +
	"if Helm has timed out, repeat the Helm command with a longer --timeout")

// The following types hold the fields of Kubernetes objects that the commands use.

type metadata struct {
	Name, UID, DeletionTimestamp string
	Generation                   int64
	Labels                       map[string]string
	ManagedFields                []struct{ Subresource string }
}

type claim struct {
	Metadata metadata
	Spec     struct {
		StorageClassName string

		Resources struct {
			Requests struct{ Storage resource.Quantity }
		}
	}
}

type statefulSet struct {
	Metadata metadata
	Spec     struct {
		Replicas             int
		Template             struct{ Spec podSpec }
		VolumeClaimTemplates []claim
	}
	Status struct {
		ObservedGeneration int64
		UpdateRevision     string
	}
}

type podSpec struct {
	Containers []container
	Volumes    []volume
}

type volume struct{ Secret struct{ SecretName string } }

type container struct{ Args []string }

type pod struct {
	Metadata metadata
	Spec     podSpec
	Status   struct {
		Phase, PodIP string
		Conditions   []condition

		ContainerStatuses, InitContainerStatuses []containerStatus
	}
}

type condition struct{ Type, Status string }

type containerStatus struct {
	Name           string
	Started, Ready bool
}

// object is the JSON form of a request body.
type object = map[string]any

func (m *metadata) hasIngester() bool { return m.Labels[ingesterLabel] != "" }

// splitOrdinal splits the name of a StatefulSet's pod or claim into its prefix and its ordinal. The
// ordinal is -1 if the name has none.
func (m *metadata) splitOrdinal() (prefix string, ordinal int) {
	at := strings.LastIndex(m.Name, "-")
	if n, err := strconv.Atoi(m.Name[at+1:]); at >= 0 && err == nil {
		return m.Name[:at], n
	}
	return m.Name, -1
}

func (s *statefulSet) podName(ordinal int) string {
	return s.Metadata.Name + "-" + strconv.Itoa(ordinal)
}

func (s podSpec) requiresTokens() bool {
	for _, c := range s.Containers {
		for _, arg := range c.Args {
			if strings.HasPrefix(arg, "-auth.credentials-file=") {
				return true
			}
		}
	}
	return false
}

// ready reports whether the server passes its readiness probe.
func (p *pod) ready() bool {
	return slices.Contains(p.Status.Conditions, condition{"Ready", "True"}) || p.unreadySidecar() != ""
}

// unreadySidecar returns the name of a container that is not ready although the server is, or "".
func (p *pod) unreadySidecar() string {
	all := slices.Concat(p.Status.ContainerStatuses, p.Status.InitContainerStatuses)
	if at := slices.IndexFunc(all, func(c containerStatus) bool { return !c.Ready }); at >= 0 && p.server().Ready {
		return all[at].Name
	}
	return ""
}

func (p *pod) server() containerStatus {
	for _, c := range p.Status.ContainerStatuses {
		if c.Name == "duramen" {
			return c
		}
	}
	return containerStatus{}
}

// running reports whether the server process runs.
func (p *pod) running() bool { return p.server().Started }

// installation holds the StatefulSets and the server pods of a release, sorted by name. It omits pods
// that are terminating or have ended.
type installation struct {
	sets []statefulSet
	pods []pod
	// others lists the StatefulSets and pods of the release's other aliases.
	others []metadata
}

// pod returns the pod with the given name, or nil.
func (in *installation) pod(name string) *pod {
	if at := slices.IndexFunc(in.pods, func(p pod) bool { return p.Metadata.Name == name }); at >= 0 {
		return &in.pods[at]
	}
	return nil
}

// connect sets up the client of the API server, and returns the current installation.
func (r *rollout) connect(ctx context.Context, env cli.Env) (*installation, error) {
	r.out, r.api = env.Stdout, cli.Server{URLFlag: "kubernetes.url", URL: r.proxyURL}
	if r.proxyURL == "" {
		const account = "/var/run/secrets/kubernetes.io/serviceaccount/"
		host := os.Getenv("KUBERNETES_SERVICE_HOST")
		if host == "" {
			return nil, cli.Usagef("-kubernetes.url is required outside a pod")
		}
		r.api.URL = "https://" + net.JoinHostPort(host, os.Getenv("KUBERNETES_SERVICE_PORT"))
		r.api.TokenFile, r.api.CAFile = account+"token", account+"ca.crt"
	}
	return r.installation(ctx)
}

func (r *rollout) installation(ctx context.Context) (*installation, error) {
	sets, err := list[statefulSet](ctx, r, "statefulsets")
	if err != nil {
		return nil, err
	}
	pods, err := list[pod](ctx, r, "pods")
	in := &installation{}
	for _, set := range sets {
		if r.owns(set.Metadata) {
			in.sets = append(in.sets, set)
		} else {
			in.others = append(in.others, set.Metadata)
		}
	}
	for _, p := range pods {
		if !r.owns(p.Metadata) {
			in.others = append(in.others, p.Metadata)
		} else if p.Metadata.DeletionTimestamp == "" && p.Status.Phase != "Failed" && p.Status.Phase != "Succeeded" {
			in.pods = append(in.pods, p)
		}
	}
	return in, err
}

// owns returns false for an object of another alias of the chart in the same release. The objects of
// release 0.2.0 lack the label.
func (r *rollout) owns(m metadata) bool {
	chart, ok := m.Labels[chartLabel]
	return !ok || chart == r.chart
}

// list returns the objects of one kind that belong to the servers of the release.
func list[T any](ctx context.Context, r *rollout, kind string) ([]T, error) {
	var response struct{ Items []T }
	selector := "duramen/server=true,app.kubernetes.io/instance=" + r.release
	err := r.kubernetes(ctx, http.MethodGet, kind+"?labelSelector="+url.QueryEscape(selector), nil, &response)
	return response.Items, err
}

// delete deletes an object, unless it has been replaced by another object of the same name.
// propagation is the deletion policy for its dependents.
func (r *rollout) delete(ctx context.Context, kind string, m metadata, propagation string) error {
	return r.kubernetes(ctx, http.MethodDelete, kind+"/"+m.Name,
		object{"preconditions": object{"uid": m.UID}, "propagationPolicy": propagation}, nil)
}

// kubernetes sends a request to the API server. path is relative to the namespace, such as "pods/a".
// The body of a PATCH request is a JSON patch. If result is not nil, the response is decoded into it.
func (r *rollout) kubernetes(ctx context.Context, method, path string, body, result any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	group, contentType := "/api/v1", "application/json"
	if strings.HasPrefix(path, "statefulsets") {
		group = "/apis/apps/v1"
	}
	if method == http.MethodPatch {
		contentType = "application/json-patch+json"
	}
	var data []byte
	var err error
	if body != nil {
		if data, err = json.Marshal(body); err != nil {
			return err
		}
	}

	response, err := r.api.Send(ctx, method, group+"/namespaces/"+r.namespace+"/"+path, contentType, data)
	switch {
	case err != nil:
	case response.Status == http.StatusNotFound:
		err = errNotFound
	case response.Status == http.StatusUnauthorized:
		return errRevoked
	case response.Status >= http.StatusMultipleChoices:
		var status struct{ Message string }
		if json.Unmarshal(response.Body, &status) == nil && status.Message != "" {
			response.Body = []byte(status.Message)
		}
		err = response.Error()
	case result != nil:
		err = json.Unmarshal(response.Body, result)
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", method, path, err)
	}
	return nil
}
