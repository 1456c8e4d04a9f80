package realnodes

import (
	"encoding/base64"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/kubeadm/kubeadmtest"
)

// harmSetup is a pair of clusters that work without Causeway.
type harmSetup struct {
	name      string
	version   string
	kubeProxy string
	// westPods is west's pod CIDR. By default it is the same as east's.
	westPods string
	// installNetwork replaces the pod network ptp.
	installNetwork func(t testing.TB, b *kubeadm.Bed, clusters ...string)
}

var harmSetups = []harmSetup{
	{name: "iptables"},
	{name: "nftables", kubeProxy: "nftables", westPods: "10.245.0.0/16"},
	{name: "flannel", installNetwork: kubeadmtest.InstallFlannel},
	{name: "oldest", version: kubeadm.Oldest},
}

// TestDoNoHarm measures a table of ordinary traffic before the install, after
// it, after connect and after the uninstall. Results and client IPs must not change.
func TestDoNoHarm(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	for _, setup := range harmSetups {
		t.Run(setup.name, setup.test)
	}
}

func (s harmSetup) test(t *testing.T) {
	b := s.start(t)
	deployTargets(b)
	h := harmCheck{chained: true}
	h.takeBaseline(b)

	b.install(map[string]string{"east": "--mode chained", "west": "--mode chained"})
	b.awaitHealthy()
	b.part("installed", h.compare)

	b.clustermesh("east", "connect", "--to", "west")
	b.awaitHealthy()
	h.connected = true
	b.part("connected", h.compare)

	b.clustermesh("east", "disconnect", "west")
	for _, c := range b.Clusters {
		b.clustermesh(c.Name, "uninstall", "--yes", "--purge")
	}
	h.connected = false
	b.part("uninstalled", h.compare)
}

func (s harmSetup) start(t *testing.T) bed {
	network := kubeadm.PTP
	if s.installNetwork != nil {
		network = kubeadm.NoNetwork
	}
	started := kubeadmtest.Start(t, kubeadm.Options{Version: s.version, Clusters: []kubeadm.Cluster{
		{Name: "east", Nodes: 2, Network: network, KubeProxy: s.kubeProxy},
		{Name: "west", Network: network, KubeProxy: s.kubeProxy, PodCIDR: s.westPods},
	}})

	if s.installNetwork != nil {
		s.installNetwork(t, started, "east", "west")
	}
	return bed{started, t}
}

// TestDoNoHarmInCNIMode starts after the install, since no pod runs before it.
// Here the NetworkPolicy is enforced, and there are no bandwidth limits.
func TestDoNoHarmInCNIMode(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	b := startBed(t, kubeadm.Cluster{Name: "east", Nodes: 2}, kubeadm.Cluster{Name: "west", Network: kubeadm.PTP})
	b.install(map[string]string{"east": "", "west": "--mode chained"})
	deployTargets(b)
	b.awaitHealthy()

	var h harmCheck
	h.takeBaseline(b)
	if got := h.baseline[cell{"NetworkPolicy (http)", "east/web"}].result; got != "failed: timeout" {
		t.Errorf("a pod that the NetworkPolicy denies got %q", got)
	}

	b.clustermesh("east", "connect", "--to", "west")
	b.awaitHealthy()
	h.connected = true

	// A known limit: the policy allows west's nodes, but now sees west's pods.
	// The manual says to allow their alias too.
	results, err := b.probe(peerPod, fmt.Sprintf("http://%s:30003", b.Node("east-2").Address()))
	b.must(err)
	if results[0] != "failed: timeout" {
		t.Errorf("a peer's pod that only its node's ipBlock allows got %q: update docs/use/ports.md", results[0])
	}
	b.kubectl("east", "patch", "networkpolicy/guarded", "--type=json", "-p",
		fmt.Sprintf(`[{"op": "add", "path": "/spec/ingress/0/from/-", "value": {"ipBlock": {"cidr": %q}}}]`, aliasRange))
	b.clustermesh("east", "policy", "status", "--wait")

	b.part("connected", h.compare)
}

// harmPod has the values of testdata/harm-pod.yaml.
type harmPod struct {
	Name, Node           string
	HostPort             int
	HostNetwork, Limited bool
}

// freshPod is replaced before each comparison. The others predate Causeway.
var freshPod = harmPod{Name: "fresh", Node: "east-2", HostPort: 443}

func deployTargets(b bed) {
	for _, pod := range []harmPod{
		{Name: "web", Node: "east-2", HostPort: 80},
		{Name: "limited", Node: "east-2", HostPort: 82, Limited: true},
		{Name: "host", Node: "east-2", HostPort: 8080, HostNetwork: true},
		{Name: "guarded", Node: "east-2"},
		{Name: "near", Node: "east-2"},
		{Name: "far", Node: "east-1"},
		{Name: "peer", Node: "west-1", HostPort: 80},
		freshPod,
	} {
		b.apply(b.Node(pod.Node).Cluster, "harm-pod.yaml", pod)
	}
	b.apply("east", "harm-services.yaml", nil)
	b.startStaticPod("east-2")

	pem := b.run("workstation", "openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-keyout", "-",
		"-subj", "/CN=webhook", "-addext", "subjectAltName=DNS:webhook.default.svc")
	b.apply("east", "harm-webhook.yaml", map[string]string{
		"PEM":    pem,
		"Bundle": base64.StdEncoding.EncodeToString([]byte(pem)),
	})

	startOutside(b)
	for _, c := range b.Clusters {
		b.awaitPods(c.Name)
	}
}

// startOutside makes the outside host a server, and a load balancer that routes
// its addresses to east-2.
func startOutside(b bed) {
	b.background("outside", "env", "NAME=outside", "workload", "serve")

	b.run("outside", "sysctl", "-w", "net.ipv4.ip_forward=1")
	b.run("outside", "ip", "route", "add", "198.51.100.0/24", "via", b.Node("east-2").Address().String())
	for service, ip := range map[string]string{"web": "198.51.100.1", "external-local": "198.51.100.2"} {
		b.kubectl("east", "patch", "service", service, "--subresource=status",
			"-p", fmt.Sprintf(`{"status": {"loadBalancer": {"ingress": [{"ip": %q}]}}}`, ip))
	}
}

// harmCheck compares the table with its first measurement.
type harmCheck struct {
	baseline  table
	chained   bool // east's mode
	connected bool
}

func (h *harmCheck) measure(b bed) table {
	t := table{}
	t.measureRequests(b)
	t.measureControlPlane(b)
	if h.chained {
		t.measureBandwidth(b)
	}
	return t
}

// takeBaseline waits until all works that Kubernetes promises, so that no
// comparison passes because both sides fail.
func (h *harmCheck) takeBaseline(b bed) {
	b.eventually("working clusters", func() error {
		h.baseline = h.measure(b)
		return h.baseline.verify(func(_ cell, o outcome) string {
			if strings.HasPrefix(o.result, o.promised) {
				return ""
			}
			return o.promised + "…"
		})
	})
	b.t.Logf("the table has %d cells", len(h.baseline))
}

// compare measures once: a wrong result gets no second attempt.
func (h *harmCheck) compare(b bed) {
	b.kubectl("east", "delete", "pod", freshPod.Name, inTime)
	b.apply("east", "harm-pod.yaml", freshPod)
	b.awaitPods("east")

	ips := addresses(b)
	b.must(h.measure(b).verify(func(c cell, o outcome) string {
		want := h.baseline[c].result
		if h.seesPodIP(b, c) {
			want = o.promised + ownIP
			if isAlias(strings.TrimPrefix(o.result, o.promised), ips[c.client]) {
				return ""
			}
		}
		if o.result == want {
			return ""
		}
		return want
	}))
}

// seesPodIP describes the one intended change. A peer's pod reaches node IPs
// through the tunnel, so some servers that saw the IP of its node now see its
// own: those on the host network, and all in cni mode.
func (h *harmCheck) seesPodIP(b bed, c cell) bool {
	before := h.baseline[c]
	server, sawNode := strings.CutSuffix(before.result, " "+b.Node("west-1").Address().String())
	if !h.connected || c.client != peerPod || before.host != "east-2" || !sawNode {
		return false
	}
	return server == "host" || !h.chained
}

var aliasRange = netip.MustParsePrefix("100.64.0.0/10")

// isAlias reports whether seen stands for a pod's IP in an overlapping /16.
func isAlias(seen, podIP string) bool {
	alias, err := netip.ParseAddr(seen)
	if err != nil || !aliasRange.Contains(alias) {
		return false
	}
	return slices.Equal(alias.AsSlice()[2:], netip.MustParseAddr(podIP).AsSlice()[2:])
}
