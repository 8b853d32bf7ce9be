package auth

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/common/config"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

const clusterIssuer = "https://kubernetes.default.svc.cluster.local"

type object = map[string]any

// apiServer is a real Kubernetes API server, without nodes and controllers.
type apiServer struct {
	*process.Process

	t    *testing.T
	ca   *certtest.Authority
	base process.Spec
}

func tool(t *testing.T, name string) string {
	t.Helper()
	path, err := process.Tool(name)
	require.NoError(t, err)
	return path
}

func freePort(t *testing.T) string {
	t.Helper()
	port, err := process.FreePort()
	require.NoError(t, err)
	return fmt.Sprint(port)
}

func startAPIServer(t *testing.T) *apiServer {
	t.Helper()
	etcd := "http://127.0.0.1:" + freePort(t)
	processtest.Start(t, process.Spec{
		Name: "etcd", Binary: tool(t, "etcd"), Dir: t.TempDir(), URL: etcd, Ready: "/health", Args: []string{
			"--listen-client-urls=" + etcd, "--advertise-client-urls=" + etcd, "--unsafe-no-fsync",
			"--listen-peer-urls=http://127.0.0.1:" + freePort(t),
		},
	})

	s, dir, port := &apiServer{t: t, ca: certtest.New(t)}, t.TempDir(), freePort(t)
	cert, key := s.ca.Issue(t, "server")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "tokens.csv"), []byte("admin,admin,1,system:masters"), 0o600))
	transport := &http.Transport{TLSClientConfig: s.ca.ClientConfig(t), DisableKeepAlives: true}
	admin := config.NewInlineSecret("admin")
	s.base = process.Spec{
		Name: "kube-apiserver", Binary: tool(t, "kube-apiserver"), Dir: dir,
		URL: "https://127.0.0.1:" + port, Ready: "/readyz",
		Client: &http.Client{
			Timeout:   time.Minute,
			Transport: config.NewAuthorizationCredentialsRoundTripper("Bearer", admin, transport),
		},
		Args: []string{
			"--etcd-servers=" + etcd, "--bind-address=127.0.0.1", "--secure-port=" + port,
			"--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none",
			"--watch-cache=false", "--enable-priority-and-fairness=false", // These take time to start.
			"--service-cluster-ip-range=10.0.0.0/24",
			"--tls-cert-file=" + cert, "--tls-private-key-file=" + key, "--token-auth-file=tokens.csv",
			"--authorization-mode=RBAC", "--service-account-issuer=" + clusterIssuer,
		},
	}
	s.startWithNewKey()
	s.base.Ready = "/openid/v1/jwks" // Only the first start must wait for the default roles.
	return s
}

// startWithNewKey starts the server with a new signing key. The earlier keys stay valid.
func (s *apiServer) startWithNewKey() {
	_, key := s.ca.Issue(s.t, "signing")
	s.base.Args = append(s.base.Args, "--service-account-key-file="+key)
	spec := s.base
	spec.Args = append(slices.Clone(spec.Args), "--service-account-signing-key-file="+key)
	s.Process = processtest.Start(s.t, spec)
}

func (s *apiServer) create(path string, o object) []byte {
	s.t.Helper()
	body, err := json.Marshal(o)
	require.NoError(s.t, err)
	res, err := s.Client.Post(s.URL+path+"?fieldValidation=Strict", "application/json", bytes.NewReader(body))
	require.NoError(s.t, err)
	defer res.Body.Close()
	body, err = io.ReadAll(res.Body)
	require.NoError(s.t, err)
	require.Equal(s.t, http.StatusCreated, res.StatusCode, "%s", body)
	return body
}

func (s *apiServer) createAccounts(namespace string, names ...string) {
	s.create("/api/v1/namespaces", object{"metadata": object{"name": namespace}})
	for _, name := range names {
		s.create("/api/v1/namespaces/"+namespace+"/serviceaccounts", object{"metadata": object{"name": name}})
	}
}

// token requests a token, as the kubelet does for a projected volume.
func (s *apiServer) token(namespace, account string, audiences ...string) string {
	var response struct{ Status struct{ Token string } }
	path := "/api/v1/namespaces/" + namespace + "/serviceaccounts/" + account + "/token"
	require.NoError(s.t, json.Unmarshal(s.create(path, object{"spec": object{"audiences": audiences}}), &response))
	return response.Status.Token
}
