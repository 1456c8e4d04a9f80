package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/policy"
	"causeway/testbed"

	"golang.org/x/sync/errgroup"
)

// svidTTL leaves a busy machine 10 s for each step of a rotation.
const svidTTL = "20s"

// spiffeApp is a pod that runs testbed/spiffeapp on node1.
type spiffeApp struct {
	cluster, domain, id string
	ip                  netip.Addr
	// netns is a network namespace from which the test can reach the pod.
	netns string
}

// spiffePair is a pod in east and one in west.
type spiffePair struct {
	*testing.T
	bed        *testbed.Bed
	eventually func(what string, problem func() string)
	east, west spiffeApp
	// aliases has those that each cluster uses for the other, if any.
	aliases map[string]identity.Aliases
}

// installSPIFFEApp puts the program on the pods' PATH.
func installSPIFFEApp(t *testing.T, bed *testbed.Bed) {
	t.Helper()
	buildSPIFFEApp(t, bed.BinDir())
}

// buildSPIFFEApp returns the program's path in dir.
func buildSPIFFEApp(t *testing.T, dir string) string {
	t.Helper()
	path := filepath.Join(dir, "spiffeapp")
	if out, err := exec.Command("go", "run", "-exec", "cp", "causeway/testbed/spiffeapp", path).CombinedOutput(); err != nil {
		t.Fatalf("building spiffeapp: %v\n%s", err, out)
	}
	return path
}

// ask returns an app's response, or the error.
func (p spiffePair) ask(app spiffeApp, path string) string {
	return p.get(app.netns, netip.AddrPortFrom(app.ip, 8080), path)
}

func (p spiffePair) get(netns string, to netip.AddrPort, path string) string {
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			return p.bed.Internals().DialIn(ctx, netns, network, address)
		},
	}}
	response, err := client.Get("http://" + to.String() + path)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return strings.TrimSpace(string(body))
}

// mTLS makes a handshake in each direction, and returns the key ID of east's CA.
func (p spiffePair) mTLS() (ca, problem string) {
	for _, ends := range [][2]spiffeApp{{p.west, p.east}, {p.east, p.west}} {
		from := ends[0]
		to := ends[1]
		got := p.ask(from, "/call?to="+netip.AddrPortFrom(p.aliases[from.cluster].Local(to.ip), 8443).String())
		var ok bool
		ca, ok = strings.CutPrefix(got, "server="+to.id+" client="+from.id+" ca=")
		if !ok {
			return "", from.cluster + " to " + to.cluster + ": " + got
		}
	}
	return ca, ""
}

func (p spiffePair) waitMTLS() (ca string) {
	p.Helper()
	p.eventually("mTLS between the clusters", func() (problem string) { ca, problem = p.mTLS(); return problem })
	return ca
}

// survivesRotation makes handshakes until west has dropped east's old root.
func (p spiffePair) survivesRotation(rotateEast func()) {
	p.Helper()
	old := p.waitMTLS()
	rounds := 0
	rotateEast()
	for deadline := time.Now().Add(3 * time.Minute); ; rounds++ {
		bundles := p.ask(p.west, "/bundles")
		ca, problem := p.mTLS()
		switch {
		case problem != "":
			p.Fatalf("round %d, with the bundles %s: %s", rounds, bundles, problem)
		case ca != old && bundles == p.east.domain+"=1 "+p.west.domain+"=1":
			p.Logf("%d handshakes during the rotation, none failed", 2*rounds)
			return
		case time.Now().After(deadline):
			p.Fatalf("the rotation does not end: CA %s, before %s; bundles %s", ca, old, bundles)
		}
		time.Sleep(100 * time.Millisecond) // It only paces the load.
	}
}

func (p spiffePair) wantOnlyOwnBundles() {
	p.Helper()
	for _, app := range []spiffeApp{p.east, p.west} {
		p.eventually("the bundles in "+app.cluster, func() string {
			if got := p.ask(app, "/bundles"); got != app.domain+"=1" {
				return got
			}
			return ""
		})
	}
}

func TestWorkloadIdentity(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	parallel(t)
	// The Kubernetes test covers IPv4 nodes.
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 1, Underlay: testbed.UnderlayIPv6, Unconnected: true, WorkloadIdentity: true, SVIDTTL: svidTTL})}
	installSPIFFEApp(t, m.bed)
	state := mustState(t, m.bed)
	start := func(c testbed.ClusterState, labels map[string]string, account string) spiffeApp {
		pod := m.pod(testbed.PodSpec{
			Cluster: c.Name, Node: "node1", Namespace: "shop", Name: "app", Labels: labels, ReadyPort: 8080,
			Command: []string{filepath.Join(m.bed.BinDir(), "spiffeapp")},
			Env:     []string{"SPIFFE_ENDPOINT_SOCKET=tcp://" + netip.AddrPortFrom(c.Nodes[0].Address, 7967).String()},
		})
		domain := m.bed.TrustDomain(c.Name)
		return spiffeApp{c.Name, domain, "spiffe://" + domain + "/ns/shop/sa/" + account, pod.Address6, m.bed.Internals().PodNS(c.Name, "app")}
	}
	east := state.Clusters[0]
	west := state.Clusters[1]
	p := spiffePair{
		T: t, bed: m.bed, eventually: m.eventually,
		east: start(east, map[string]string{policy.ServiceAccountLabel: "web"}, "web"),
		west: start(west, nil, "default"),
	}
	p.wantOnlyOwnBundles()
	m.connect("west", "east")
	p.waitJWT()
	p.survivesRotation(func() { m.command("east/node1", "clustermesh", "svid", "rotate-ca") })
	m.wantPrinted(m.command("east/node1", "clustermesh", "svid", "list"), "shop/app", p.east.id, p.west.domain)
	m.wantPrinted(m.command("east/node1", "clustermesh", "metrics"), "causeway_svids 1", `causeway_trust_bundle_roots{bundle_cluster="west"} 1`)

	// A served connection would get the server's HTTP/2 settings.
	for _, ns := range []string{m.bed.Internals().NodeNS("east", "node1"), m.bed.Internals().PodNS("west", "app")} {
		conn, err := m.bed.Internals().DialIn(t.Context(), ns, "tcp", netip.AddrPortFrom(east.Nodes[0].Address, 7967).String())
		if err != nil {
			t.Fatal(err)
		}
		if n, _ := conn.Read(make([]byte, 1)); n > 0 {
			t.Errorf("east's Workload API serves %s, which is not one of its pods", ns)
		}
		conn.Close()
	}

	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "west"}
	m.kill(etcd)
	m.kill(agent)
	m.start(agent)
	m.wantPrinted(p.ask(p.east, "/bundles"), p.west.domain+"=1")
	p.waitMTLS()
	m.start(etcd)

	m.disconnect("east", "west")
	p.wantOnlyOwnBundles()
}

const spiffePod = `
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web}}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  serviceAccountName: web
  terminationGracePeriodSeconds: 0
  containers:
  - name: app
    image: debian
    command: [spiffeapp]
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, timeoutSeconds: 10}
    env:
    - {name: HOST_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
    - {name: SPIFFE_ENDPOINT_SOCKET, value: "tcp://$(HOST_IP):7967"}
`

// unnamedSPIFFEPod knows the endpoint at a node IP, but its spec does not show that.
const unnamedSPIFFEPod = `
{apiVersion: v1, kind: ConfigMap, metadata: {name: unnamed}, data: {SPIFFE_ENDPOINT_SOCKET: "tcp://%s:7967"}}
---
apiVersion: v1
kind: Pod
metadata: {name: unnamed}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: app, image: debian, command: [spiffeapp], envFrom: [{configMapRef: {name: unnamed}}]}]
`

// Clusters without a network get workload identity as docs/use/workload-identity.md
// describes. East generates its CA, and west's comes from a Secret.
func TestKubernetesWorkloadIdentity(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "curl")
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east", "west"}, Nodes: 1, Bare: true})
	installSPIFFEApp(t, k.bed)
	const issuer = "https://oidc.example/east"
	var both errgroup.Group
	for _, args := range [][]string{
		{"--context", "east", "--jwt-issuer", issuer}, {"--context", "west", "--workload-ca-secret", "corporate"},
	} {
		both.Go(func() error {
			_, err := k.clustermesh(append([]string{"install", "--etcd-members", "1", "--workload-identity", "--svid-ttl", svidTTL}, args...)...)
			return err
		})
	}
	if err := both.Wait(); err != nil {
		t.Fatal(err)
	}
	k.eventually("status names the missing Secret", func() string {
		if out, _ := k.clustermesh("status", "--verbose", "--context", "west"); !strings.Contains(out, "Secret causeway-system/corporate") || !strings.Contains(out, "workload-identity") {
			return "status: " + out
		}
		return ""
	})
	ca, err := pki.NewAuthority("corporate", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	apply := func(cluster, manifest string) {
		if _, err := k.try(manifest, "--context", cluster, "apply", "-f", "-"); err != nil {
			t.Fatal(err)
		}
	}
	apply("west", fmt.Sprintf(`{apiVersion: v1, kind: Secret, type: kubernetes.io/tls, metadata: {name: corporate, namespace: causeway-system},
  stringData: {tls.crt: %q, tls.key: %q, ca.crt: %[1]q}}`, ca.CertPEM(), ca.KeyPEM()))
	// If this Service were served, east's pod could not reach the Workload API.
	nodeIP := k.kubectl("--context", "east", "get", "nodes", "-o", `jsonpath={.items[0].status.addresses[?(@.type=="InternalIP")].address}`)
	apply("east", fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: takeover}, spec: {externalIPs: [%q], ports: [{port: 7967}]}}`, strings.Fields(nodeIP)[0]))
	apply("east", fmt.Sprintf(unnamedSPIFFEPod, strings.Fields(nodeIP)[0]))
	k.eventually("a pod whose spec does not name the endpoint is rejected", func() string {
		if out, _ := k.try("", "--context", "east", "logs", "unnamed"); !strings.Contains(out, "does not name this endpoint") {
			return "its log is: " + out
		}
		return ""
	})
	k.kubectl("--context", "east", "delete", "pod", "unnamed")

	apply("east", spiffePod)
	apply("west", spiffePod)
	k.must("connect", "--context", "east", "--to", "west")
	app := func(cluster string) spiffeApp {
		k.kubectl("--context", cluster, "wait", "--for=condition=Ready", "pod/app", inTime)
		ip := k.kubectl("--context", cluster, "get", "pod/app", "-o", "jsonpath={.status.podIP}")
		return spiffeApp{cluster, cluster + ".causeway", "spiffe://" + cluster + ".causeway/ns/default/sa/web", addr(ip), k.bed.Internals().NodeNS(cluster, "node1")}
	}
	p := spiffePair{T: t, bed: k.bed, eventually: k.eventually, east: app("east"), west: app("west")}
	before := p.waitMTLS()
	p.waitJWT()
	documents := t.TempDir()
	k.must("svid", "oidc", documents, "--context", "east")
	service := addr(k.kubectl("--context", "east", "-n", "causeway-system", "get", "service/causeway-oidc",
		"-o", "jsonpath={.spec.clusterIP}"))
	p.wantOIDC(issuer, documents, func(path string) string {
		// Only a node's processes reach cluster IPs.
		out, _ := run(t, k.bed, "east/node1", "curl", "-sS", "--max-time", "5", "http://"+service.String()+path)
		return strings.TrimSpace(out)
	})
	k.must("upgrade", "--context", "east")
	if after := p.waitMTLS(); after != before {
		t.Errorf("an upgrade replaced the CA %s with %s", before, after)
	}
	p.survivesRotation(func() {
		k.kubectl("--context", "east", "-n", "causeway-system", "annotate", "secret", "causeway-workload-ca", "causeway.io/rotate=1")
	})
	k.auditedPermissions("east") // Nothing was denied.
	for _, right := range []string{"get secret/causeway-workload-ca", "patch configmap/causeway-node-api"} {
		args := append([]string{"--context", "east", "-n", "causeway-system", "--as", "system:serviceaccount:causeway-system:causeway-agent", "auth", "can-i"}, strings.Fields(right)...)
		if out, _ := k.try("", args...); strings.TrimSpace(out) != "no" {
			t.Errorf("agents may %s: %q", right, out)
		}
	}

	k.must("disconnect", "west", "--context", "east")
	p.wantOnlyOwnBundles()
	k.must("upgrade", "--context", "east", "--workload-identity=false", "--node-credentials=false")
	left := strings.Fields(k.kubectl("--context", "east", "get", "services,secrets,configmaps,roles,clusterroles", "-A",
		"-l", "app.kubernetes.io/component=controller", "-o", "name"))
	left = slices.DeleteFunc(left, func(name string) bool { // The controller still manages etcd.
		return strings.HasSuffix(name, "/causeway-controller") || strings.Contains(name, "etcd") ||
			strings.Contains(name, "/causeway-agent-") // With shared credentials, agents write mirrors.
	})
	if len(left) > 0 {
		t.Errorf("left after --workload-identity=false: %s", left)
	}
}
