package install

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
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

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore/server"
)

// controlPlane is a real kube-apiserver and kube-controller-manager on
// loopback, with RBAC and their own etcd.
type controlPlane struct {
	admin *rest.Config
	// userToken has no permissions.
	userToken string
}

// limitedPriorities is GKE's admission configuration: pods with these
// priorities need a ResourceQuota that names them.
const limitedPriorities = `apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: ResourceQuota
  configuration:
    apiVersion: apiserver.config.k8s.io/v1
    kind: ResourceQuotaConfiguration
    limitedResources:
    - resource: pods
      matchScopes: [{scopeName: PriorityClass, operator: In, values: [system-cluster-critical, system-node-critical]}]
`

// kubernetesProgram returns the test-bed's Kubernetes binary, which is built
// once and shared.
func kubernetesProgram(t *testing.T) string {
	t.Helper()
	program, err := buildKubernetes()
	if err != nil {
		t.Fatal("building Kubernetes: ", err)
	}
	return strings.TrimSpace(string(program))
}

var buildKubernetes = sync.OnceValues(func() ([]byte, error) {
	build := exec.Command("go", "run", "causeway/cmd/clustermesh", "testbed", "kubernetes", "build")
	build.Stderr = os.Stderr
	return build.Output()
})

// testClient combines a Cluster and client-go's clientset.
type testClient struct {
	*Cluster
	kubernetes.Interface
}

func openTest(cfg *rest.Config) (*testClient, error) {
	c, err := Open(cfg)
	if err != nil {
		return nil, err
	}
	client, err := kubernetes.NewForConfig(cfg)
	return &testClient{c, client}, err
}

func startControlPlane(t *testing.T) *controlPlane {
	t.Helper()
	if !testenv.Includes(t, testenv.TierMerge) {
		t.Fatal("this builds Kubernetes: start the test with testenv.Merge or testenv.Release")
	}
	program := kubernetesProgram(t)
	dir := t.TempDir()
	file := func(name string) string { return filepath.Join(dir, name) }
	storeAddress := port.Reserve(t)
	serverAddress := port.Reserve(t)
	managerAddress := port.Reserve(t)
	if _, err := pki.Ensure(file("pki"), "kubernetes", []string{"127.0.0.1"}, time.Now()); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	ready := make(chan net.Addr, 1)
	ended := make(chan error, 1)
	go func() {
		ended <- server.Serve(ctx, server.Config{
			DataDir: file("etcd"), ListenClient: storeAddress, CAFile: file("pki/ca.crt"), CertFile: file("pki/server.crt"), KeyFile: file("pki/server.key"),
			UnsafeNoFsync: true, LogLevel: "error", Ready: func(a net.Addr) { ready <- a },
		})
	}()
	t.Cleanup(func() { stop(); <-ended }) // after the API server, which hangs without it
	select {
	case <-ready:
	case err := <-ended:
		ended <- err
		t.Fatal("etcd: ", err)
	}

	write(t, file("sa.key"), newKey(t))
	write(t, file("tokens.csv"), []byte("admin-token,admin,admin,system:masters\nuser-token,user,user\n"))
	write(t, file("admission.yaml"), []byte(limitedPriorities))
	host, port, _ := net.SplitHostPort(serverAddress)
	runProgram(t, program, "kube-apiserver", "--etcd-servers=https://"+storeAddress, "--etcd-cafile="+
		file("pki/ca.crt"), "--etcd-certfile="+file("pki/agent.crt"), "--etcd-keyfile="+file("pki/agent.key"),
		"--bind-address="+host, "--secure-port="+port, "--cert-dir="+file("server"), "--authorization-mode=RBAC", "--token-auth-file="+file("tokens.csv"), "--anonymous-auth=false",
		"--service-account-key-file="+file("sa.key"), "--service-account-signing-key-file="+file("sa.key"), "--service-account-issuer=https://kubernetes.default.svc",
		"--service-cluster-ip-range=10.96.0.0/16", "--allow-privileged=true", "--endpoint-reconciler-type=none",
		"--admission-control-config-file="+file("admission.yaml"))
	c := &controlPlane{
		admin:     &rest.Config{Host: "https://" + serverAddress, BearerToken: "admin-token", Insecure: true},
		userToken: "user-token",
	}
	client, err := kubernetes.NewForConfig(c.admin)
	if err != nil {
		t.Fatal(err)
	}
	testenv.Within(t, 2*time.Minute, "the API server is ready", func() bool {
		code := 0
		client.Discovery().RESTClient().Get().AbsPath("/readyz").Do(t.Context()).StatusCode(&code)
		return code == http.StatusOK
	})
	write(t, file("kubeconfig"), fmt.Appendf(nil, "apiVersion: v1\nkind: Config\ncurrent-context: c\nclusters: [{name: c, cluster: {server: %q, insecure-skip-tls-verify: true}}]\n"+
		"users: [{name: c, user: {token: admin-token}}]\ncontexts: [{name: c, context: {cluster: c, user: c}}]\n",
		c.admin.Host))
	_, managerPort, _ := net.SplitHostPort(managerAddress)
	runProgram(t, program, "kube-controller-manager", "--kubeconfig="+file("kubeconfig"), "--bind-address=127.0.0.1",
		"--secure-port="+managerPort, "--cert-dir="+file("manager"),
		"--leader-elect=false", "--service-account-private-key-file="+file("sa.key"),
		"--use-service-account-credentials=false")
	return c
}

// runProgram runs a Kubernetes component until the test ends, and logs its
// output if the test fails.
func runProgram(t *testing.T, program string, args ...string) {
	t.Helper()
	var log bytes.Buffer
	cmd := exec.Command(program, args...)
	cmd.Stdout = &log
	cmd.Stderr = &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.WaitDelay = 10 * time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGKILL)
		_ = cmd.Wait()
		if t.Failed() {
			out := log.Bytes()
			t.Logf("%s: %s", args[0], out[max(0, len(out)-4000):])
		}
	})
}

func newKey(t *testing.T) []byte {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der})
}

func write(t *testing.T, file string, content []byte) {
	t.Helper()
	if err := os.WriteFile(file, content, 0o600); err != nil {
		t.Fatal(err)
	}
}
