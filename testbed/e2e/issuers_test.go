package e2e

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// issuerBed is a cluster with one node, on which the upstream CA runs too.
type issuerBed struct {
	*kube
	node netip.Addr
	// api is the API server's URL as the node reaches it.
	api string
}

func newIssuerBed(t *testing.T) issuerBed {
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Bare: true})
	installSPIFFEApp(t, k.bed)
	node := k.kubectl("get", "nodes", "-o", `jsonpath={.items[0].status.addresses[?(@.type=="InternalIP")].address}`)
	api := k.kubectl("get", "endpointslice", "kubernetes", "-o", "jsonpath={.endpoints[0].addresses[0]}")
	return issuerBed{k, addr(strings.Fields(node)[0]), "https://" + net.JoinHostPort(api, "6443")}
}

func (b issuerBed) put(manifest string) {
	b.Helper()
	if _, err := b.try(manifest, "apply", "-f", "-"); err != nil {
		b.Fatal(err)
	}
}

func (b issuerBed) tempFile(text string) string {
	path := filepath.Join(b.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		b.Fatal(err)
	}
	return path
}

// runOnNode runs a program until stop is called or the test ends.
func (b issuerBed) runOnNode(argv ...string) (stop func()) {
	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	var log strings.Builder
	running.Go(func() {
		_, _ = b.bed.Exec(ctx, testbed.Target{Cluster: "east", Node: "node1"}, argv, testbed.Stdio{Out: &log, Err: &log})
	})
	stop = func() { cancel(); running.Wait() }
	b.Cleanup(func() {
		stop()
		if b.Failed() {
			b.Logf("%s:\n%s", filepath.Base(argv[0]), log.String()[max(0, log.Len()-4000):])
		}
	})
	return stop
}

// startApp returns once the pod has its SVID. Its ServiceAccount has its name.
func (b issuerBed) startApp(name string) spiffeApp {
	b.Helper()
	b.put(strings.NewReplacer("name: app}", "name: "+name+"}", "ame: web", "ame: "+name).Replace(spiffePod))
	b.kubectl("wait", "--for=condition=Ready", "pod/"+name, inTime)
	return spiffeApp{
		cluster: "east", domain: "east.causeway", id: "spiffe://east.causeway/ns/default/sa/" + name,
		ip:    addr(b.kubectl("get", "pod/"+name, "-o", "jsonpath={.status.podIP}")),
		netns: b.bed.Internals().NodeNS("east", "node1"),
	}
}

func (b issuerBed) startPair() spiffePair {
	return spiffePair{T: b.T, bed: b.bed, eventually: b.eventually, east: b.startApp("web"), west: b.startApp("other")}
}

func (b issuerBed) awaitStatus(texts ...string) {
	b.Helper()
	b.awaitOutput(func() (string, error) { return b.clustermesh("status", "--verbose", "--context", "east") }, texts...)
}

func (b issuerBed) awaitFailingMetric(value string) {
	b.Helper()
	b.awaitOutput(func() (string, error) { return b.clustermesh("metrics", "--context", "east", "--node", "node1") },
		"\ncauseway_workload_ca_renewal_failing "+value)
}

// awaitNewCA makes handshakes, all of which must succeed, until the CA is not old
// and the bundle has one root.
func (b issuerBed) awaitNewCA(p spiffePair, old string) {
	b.Helper()
	b.within(5*time.Minute, "a new CA", func() string {
		ca, problem := p.mTLS()
		if problem != "" {
			b.Fatal(problem)
		}
		if bundles := p.ask(p.east, "/bundles"); ca == old || bundles != "east.causeway=1" {
			return "CA " + ca + ", bundles " + bundles
		}
		return ""
	})
}

// selfSignedCA returns a certificate and key in PEM form. It can also serve TLS at ips.
func selfSignedCA(t *testing.T, ips ...net.IP) (cert, key string) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Corporate"}, IPAddresses: ips,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, _ := x509.MarshalPKCS8PrivateKey(private)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
}

// vaultServer is a real Vault with its data on disk.
type vaultServer struct {
	issuerBed
	program, config  string
	address, ca      string
	token, unsealKey string
	client           http.Client
	stop             func()
}

type vaultFields = map[string]any

type vaultReply struct {
	Keys      []string
	RootToken string `json:"root_token"`
	Data      struct{ Certificate string }
}

func newVaultServer(b issuerBed, program string) *vaultServer {
	cert, key := selfSignedCA(b.T, b.node.AsSlice())
	v := &vaultServer{issuerBed: b, program: program, address: netip.AddrPortFrom(b.node, 8200).String(), ca: cert}
	v.config = b.tempFile(fmt.Sprintf(`
disable_mlock = true
api_addr = "https://%[1]s"
storage "file" { path = %[2]q }
listener "tcp" {
  address = %[1]q
  tls_cert_file = %[3]q
  tls_key_file = %[4]q
}
`, v.address, b.TempDir(), b.tempFile(cert), b.tempFile(key)))
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(cert))
	v.client = http.Client{Timeout: time.Minute, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			return b.bed.Internals().DialIn(ctx, b.bed.Internals().NodeNS("east", "node1"), network, address)
		},
	}}
	v.start()
	return v
}

// start starts and unseals Vault.
func (v *vaultServer) start() {
	v.stop = v.runOnNode(v.program, "server", "-config="+v.config)
	if v.token == "" {
		reply := v.write("sys/init", vaultFields{"secret_shares": 1, "secret_threshold": 1})
		v.token = reply.RootToken
		v.unsealKey = reply.Keys[0]
	}
	v.write("sys/unseal", vaultFields{"key": v.unsealKey})
}

// write is "vault write". It retries, because Vault may still be starting.
func (v *vaultServer) write(path string, fields vaultFields) (reply vaultReply) {
	v.Helper()
	body, _ := json.Marshal(fields)
	v.eventually("vault write "+path, func() string {
		request, _ := http.NewRequestWithContext(v.Context(), http.MethodPut, "https://"+v.address+"/v1/"+path, bytes.NewReader(body))
		request.Header.Set("X-Vault-Token", v.token)
		response, err := v.client.Do(request)
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		text, _ := io.ReadAll(response.Body)
		if response.StatusCode >= 300 {
			return response.Status + ": " + string(text)
		}
		_ = json.Unmarshal(text, &reply) // Most responses are empty.
		return ""
	})
	return reply
}

// allowController follows docs/use/workload-identity.md#certificate-authorities.
func (v *vaultServer) allowController() {
	v.kubectl("create", "serviceaccount", "vault")
	v.kubectl("create", "clusterrolebinding", "vault", "--clusterrole=system:auth-delegator", "--serviceaccount=default:vault")
	apiCA, err := base64.StdEncoding.DecodeString(v.kubectl("config", "view", "--minify", "--flatten", "-o",
		"jsonpath={.clusters[0].cluster.certificate-authority-data}"))
	if err != nil {
		v.Fatal(err)
	}
	v.write("sys/policies/acl/causeway", vaultFields{"policy": `path "pki/root/sign-intermediate" { capabilities = ["update"] }`})
	v.write("sys/auth/kubernetes", vaultFields{"type": "kubernetes"})
	v.write("auth/kubernetes/config", vaultFields{
		"kubernetes_host": v.api, "kubernetes_ca_cert": string(apiCA), "disable_local_ca_jwt": true,
		"token_reviewer_jwt": strings.TrimSpace(v.kubectl("create", "token", "vault")),
	})
	v.write("auth/kubernetes/role/causeway", vaultFields{
		"bound_service_account_names": "causeway-controller", "bound_service_account_namespaces": "causeway-system",
		"audience": "vault", "token_policies": "causeway", "token_ttl": "5m",
	})
}

// Vault signs the intermediate, and pods log in to it with both kinds of SVID.
func TestKubernetesVault(t *testing.T) {
	testenv.Release(t, testenv.PKI)
	parallel(t)
	program := testenv.Vault(t)
	b := newIssuerBed(t)
	v := newVaultServer(b, program)
	v.write("sys/mounts/pki", vaultFields{"type": "pki", "config": vaultFields{"max_lease_ttl": "87600h"}})
	root := v.write("pki/root/generate/internal", vaultFields{"common_name": "Corporate", "key_type": "ec", "ttl": "87600h"})
	v.allowController()

	discovery := "http://" + netip.AddrPortFrom(b.node, 7975).String()
	b.must("install", "--context", "east", "--etcd-members", "1", "--workload-identity", "--svid-ttl", svidTTL,
		"--jwt-issuer", discovery, "--workload-ca-issuer", "vault://"+v.address+"/pki?role=causeway&secret=vault&constrain=true")
	b.awaitStatus("workload-identity", `secrets "vault" not found`)
	b.kubectl("-n", "causeway-system", "create", "secret", "generic", "vault", "--from-literal=ca.crt="+v.ca)
	b.awaitFailingMetric("0")
	p := b.startPair()
	old := p.waitMTLS()

	v.write("sys/auth/cert", vaultFields{"type": "cert"})
	v.write("auth/cert/certs/web", vaultFields{
		"certificate": root.Data.Certificate, "allowed_uri_sans": p.east.id, "token_policies": "web",
	})
	v.write("sys/auth/jwt", vaultFields{"type": "jwt"})
	v.write("auth/jwt/config", vaultFields{"oidc_discovery_url": discovery})
	v.write("auth/jwt/role/web", vaultFields{
		"role_type": "jwt", "user_claim": "sub", "bound_audiences": "vault", "bound_subject": p.east.id, "token_policies": "web",
	})
	for _, method := range []string{"cert", "jwt"} {
		login := "/vault?" + url.Values{"method": {method}, "to": {v.address}, "ca": {v.ca}}.Encode()
		b.awaitOutput(func() (string, error) { return p.ask(p.east, login), nil }, "policies: [default web]")
		if got := p.ask(p.west, login); !strings.HasPrefix(got, "denied: ") {
			t.Errorf("%s login of another ServiceAccount: %s", method, got)
		}
	}

	v.stop()
	b.kubectl("-n", "causeway-system", "annotate", "secret", "causeway-workload-ca", "causeway.io/rotate=1")
	b.awaitStatus("SVIDs are still issued", "connection refused")
	b.awaitFailingMetric("1")
	p.west = b.startApp("late")
	if ca := p.waitMTLS(); ca != old {
		t.Errorf("the CA changed from %s to %s while Vault was down", old, ca)
	}
	v.start()
	b.awaitNewCA(p, old)
	b.awaitFailingMetric("0")
	b.auditedPermissions("east") // Nothing was denied.
}

// startCertManager installs cert-manager's CRDs, and runs its controllers.
func (b issuerBed) startCertManager() {
	inModule := func(args ...string) string {
		cmd := exec.CommandContext(b.Context(), "go", args...)
		var problems strings.Builder
		cmd.Dir = "../thirdparty/certmanager"
		cmd.Stderr = &problems
		out, err := cmd.Output()
		if err != nil {
			b.Fatalf("go %s: %v\n%s", args, err, &problems)
		}
		return strings.TrimSpace(string(out))
	}
	program := filepath.Join(b.TempDir(), "certmanager")
	inModule("run", "-exec", "cp", ".", program)
	source := inModule("list", "-m", "-f", "{{.Dir}}", "github.com/cert-manager/cert-manager")
	crds := filepath.Join(source, "deploy", "crds")
	b.kubectl("apply", "--server-side", "-f", crds)
	b.kubectl("wait", "--for=condition=Established", inTime, "-f", crds)
	config := regexp.MustCompile(`server: .*`).ReplaceAllString(b.kubectl("config", "view", "--minify", "--flatten"), "server: "+b.api)
	b.runOnNode(program, "--kubeconfig", b.tempFile(config))
}

// A running cluster switches from a generated CA to cert-manager. The first
// request is denied.
func TestKubernetesCertManager(t *testing.T) {
	testenv.Release(t, testenv.PKI)
	parallel(t)
	b := newIssuerBed(t)
	b.startCertManager()
	cert, key := selfSignedCA(t)
	b.put(fmt.Sprintf(`{apiVersion: v1, kind: Secret, metadata: {name: corporate}, stringData: {tls.crt: %q, tls.key: %q}}
---
{apiVersion: cert-manager.io/v1, kind: ClusterIssuer, metadata: {name: corporate}, spec: {ca: {secretName: corporate}}}`, cert, key))
	b.must("install", "--context", "east", "--etcd-members", "1", "--workload-identity", "--svid-ttl", svidTTL)
	p := b.startPair()
	old := p.waitMTLS()

	b.must("upgrade", "--context", "east", "--workload-ca-issuer", "cert-manager:ClusterIssuer/corporate")
	decide := func(condition string) {
		b.awaitStatus("SVIDs are still issued", "waiting for approval")
		b.kubectl("-n", "causeway-system", "patch", "certificaterequest", "causeway-workload-ca", "--subresource=status", "--type=merge",
			"-p", `{"status": {"conditions": [{"type": "`+condition+`", "status": "True", "reason": "test", "message": "on purpose"}]}}`)
	}
	decide("Denied")
	b.awaitStatus("denied by test: on purpose")
	if ca := p.waitMTLS(); ca != old {
		t.Errorf("the CA changed from %s to %s without an approval", old, ca)
	}
	decide("Approved")
	b.awaitNewCA(p, old)
	b.awaitFailingMetric("0")
	if left := b.kubectl("get", "certificaterequests", "-A", "-o", "name"); left != "" {
		t.Errorf("left behind: %s", left)
	}
	b.auditedPermissions("east")
}
