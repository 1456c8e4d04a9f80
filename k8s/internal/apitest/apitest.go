// Package apitest runs a real API server for tests.
package apitest

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/k8s/manifestfile"
	"causeway/kvstore/server"
)

// Server is a real kube-apiserver on loopback, with its own etcd.
type Server struct {
	dir     string
	Address string // host:port
	etcd    string
	program string
	cmd     *exec.Cmd
	log     *bytes.Buffer
	Client  *kubernetes.Clientset
}

// AdminToken has all permissions, and GuestToken has none.
const AdminToken, GuestToken = "admin-secret", "guest-secret"

// kubernetesProgram returns the test-bed's Kubernetes binary, which is built
// once and shared.
var kubernetesProgram = sync.OnceValues(func() (string, error) {
	build := exec.Command("go", "run", "causeway/cmd/clustermesh", "testbed", "kubernetes", "build")
	build.Stderr = os.Stderr
	program, err := build.Output()
	if err != nil {
		return "", fmt.Errorf("building Kubernetes: %w", err)
	}
	return strings.TrimSpace(string(program)), nil
})

// Start starts an API server that stops when the test ends.
func Start(t testing.TB) *Server {
	t.Helper()
	if !testenv.Includes(t, testenv.TierMerge) {
		t.Fatal("this builds Kubernetes: start the test with testenv.Merge or testenv.Release")
	}
	program, err := kubernetesProgram()
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{dir: t.TempDir(), program: program}
	if _, err := pki.Ensure(s.dir, "east", nil, time.Now()); err != nil {
		t.Fatal(err)
	}
	s.Write(t, "tokens.csv", AdminToken+",admin,1,system:masters\n"+GuestToken+",guest,2\n")
	s.startEtcd(t)
	s.Address = port.Reserve(t)
	s.Start(t)
	t.Cleanup(s.Kill)
	s.Client, err = kubernetes.NewForConfig(&rest.Config{
		Host: "https://" + s.Address, BearerToken: AdminToken, CAFile: s.File("ca.crt"), QPS: 1000, Burst: 1000,
	})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *Server) File(name string) string { return filepath.Join(s.dir, name) }

func (s *Server) Write(t testing.TB, name, content string) string {
	t.Helper()
	if err := os.WriteFile(s.File(name), []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return s.File(name)
}

func (s *Server) startEtcd(t testing.TB) {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	ready := make(chan net.Addr, 1)
	done := make(chan error, 1)
	go func() {
		done <- server.Serve(ctx, server.Config{
			DataDir: s.File("etcd"), ListenClient: "127.0.0.1:0",
			CAFile: s.File("ca.crt"), CertFile: s.File("server.crt"),
			KeyFile: s.File("server.key"), UnsafeNoFsync: true, LogLevel: "error",
			Ready: func(a net.Addr) { ready <- a },
		})
	}()
	t.Cleanup(func() { stop(); <-done })
	select {
	case a := <-ready:
		s.etcd = a.String()
	case err := <-done:
		t.Fatal(err)
	}
}

// Start runs the API server and waits until it is ready.
func (s *Server) Start(t testing.TB) {
	t.Helper()
	s.log = &bytes.Buffer{}
	s.cmd = exec.Command(s.program, "kube-apiserver",
		"--bind-address=127.0.0.1", "--secure-port="+s.Address[strings.LastIndex(s.Address, ":")+1:],
		"--etcd-servers=https://"+s.etcd, "--etcd-cafile="+s.File("ca.crt"),
		"--etcd-certfile="+s.File("agent.crt"), "--etcd-keyfile="+s.File("agent.key"),
		"--tls-cert-file="+s.File("server.crt"), "--tls-private-key-file="+s.File("server.key"),
		"--token-auth-file="+s.File("tokens.csv"), "--authorization-mode=RBAC",
		"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file="+s.File("server.crt"),
		"--service-account-signing-key-file="+s.File("server.key"),
		"--service-cluster-ip-range=10.96.0.0/16,fd00:96::/108", "--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount",
		// Before 1.36, API servers accept malformed CIDRs, and upgraded clusters still have them.
		"--feature-gates=StrictIPCIDRValidation=false",
		"--allow-privileged", "--profiling=false", "--v=0")
	s.cmd.Stdout = s.log
	s.cmd.Stderr = s.log
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	deadline := time.Now().Add(3 * time.Minute)
	for !s.ready() {
		if time.Now().After(deadline) {
			s.Kill()
			t.Fatalf("the API server does not get ready: %s", s.log)
		}
		time.Sleep(50 * time.Millisecond) // readiness can only be polled
	}
}

func (s *Server) ready() bool {
	ca, err := os.ReadFile(s.File("ca.crt"))
	if err != nil {
		return false
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
	defer transport.CloseIdleConnections()
	request, err := http.NewRequest(http.MethodGet, "https://"+s.Address+"/readyz", nil)
	if err != nil {
		return false
	}
	request.Header.Set("Authorization", "Bearer "+AdminToken)
	response, err := (&http.Client{Transport: transport, Timeout: 10 * time.Second}).Do(request)
	if err != nil {
		return false
	}
	response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// Kill stops the API server immediately.
func (s *Server) Kill() {
	if s.cmd != nil {
		_ = s.cmd.Process.Kill()
		_ = s.cmd.Wait()
		s.cmd = nil
	}
}

// Kubeconfig writes a kubeconfig whose current context uses the token.
func (s *Server) Kubeconfig(t testing.TB, token string) string {
	t.Helper()
	return s.Write(t, "kubeconfig-"+token, fmt.Sprintf(`apiVersion: v1
kind: Config
clusters: [{name: east, cluster: {server: "https://%s", certificate-authority: ca.crt}}]
users: [{name: user, user: {token: %s}}]
contexts: [{name: east, context: {cluster: east, user: user}}]
current-context: east
`, s.Address, token))
}

// CreateAll creates the manifests in a text or in files, and rejects unknown fields.
func (s *Server) CreateAll(t *testing.T, text string, paths ...string) {
	t.Helper()
	if paths == nil {
		paths = []string{"-"}
	}
	in, err := manifestfile.Read(t.Context(), paths, manifestfile.Options{Stdin: strings.NewReader(text)})
	if err != nil || in.Errors != nil {
		t.Fatal(err, in.Errors)
	}
	for _, it := range in.Items {
		var o metav1.PartialObjectMetadata
		_ = json.Unmarshal(it.JSON, &o)
		resource, _ := meta.UnsafeGuessKindToResource(schema.FromAPIVersionAndKind(it.APIVersion, it.Kind))
		resource.Resource = strings.Replace(resource.Resource, "gatewaies", "gateways", 1)
		root := strings.Replace("/apis/"+it.APIVersion, "/apis/v1", "/api/v1", 1)
		// A new CRD takes a moment to be served.
		testenv.Succeeds(t, "creating "+it.Kind+" "+o.Name, func() error {
			return s.Client.CoreV1().RESTClient().Post().AbsPath(root).NamespaceIfScoped(o.Namespace, o.Namespace != "").
				Resource(resource.Resource).Param("fieldValidation", "Strict").
				SetHeader("Content-Type", "application/json").Body([]byte(it.JSON)).Do(t.Context()).Error()
		})
	}
}
