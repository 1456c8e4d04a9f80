package agent

import (
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"causeway/agent/internal/services"
	"causeway/agent/internal/statefile"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// The agent accepts the configuration that the installer generates.
func TestInstalledConfigIsTaken(t *testing.T) {
	o := options.Options{
		ClusterName: "east", PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")},
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.64.0/18")},
		GlobalDNS: options.GlobalDNS{
			Zones: []string{"g.example.com"}, Addresses: []string{"192.0.2.53"}, NameServerPeers: []string{"west"},
			TTL: "5s", Probe: true, ACMEDomain: "acme.example.com", RateLimit: -1, Resolvers: []string{"192.0.2.1"},
			SkipDelegationCheck: true,
		},
	}
	o.SetDefaults()
	// The test does not run in a pod, so it cannot read a Node.
	text, err := install.AgentConfig(o)
	if err != nil {
		t.Fatal(err)
	}
	text = strings.Replace(text, "kubernetes:\n  inCluster: true\n",
		"node: {name: node1, address: 172.29.1.11, podCIDRs: [10.1.1.0/24]}\n", 1)
	path := filepath.Join(t.TempDir(), "agent.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if cfg, err := LoadConfig(path); err != nil || cfg.Metrics.Listen != ":7964" {
		t.Errorf("%v, %+v\n%s", err, cfg.Metrics, text)
	}
}

func TestConfigIsRefusedWithAReason(t *testing.T) {
	good := `
cluster: {name: east, id: 1, podCIDRs: [10.1.0.0/16], serviceCIDRs: [100.64.64.0/18]}
node: {name: node1, address: 172.29.1.11, podCIDRs: [10.1.1.0/24]}
kvstore: {endpoints: ["https://172.29.1.2:2379"], caFile: ca, certFile: cert, keyFile: key}
`
	for _, test := range []struct{ old, new, want string }{
		{"", "", ""},
		{"id: 1,", "", ""}, // a free ID is assigned
		{"name: node1", "name: Node_1", "node.name"},
		{"10.1.1.0/24", "10.2.1.0/24", "want a CIDR within"},
		{"10.1.1.0/24", "10.1.1.0/30", "too small"},
		{"10.1.1.0/24", "10.1.1.0/24, 10.1.2.0/24", "in the same IP family"},
		{"10.1.1.0/24", "10.1.1.1/24", "host bits, write 10.1.1.0/24"},
		{"10.1.1.0/24", "\"fd00:10:1::/64\"", "want a CIDR within"},
		{"172.29.1.11", "\"2001:db8::11\"", ""},
		{"172.29.1.11", "\"::1\"", "loopback"},
		{"172.29.1.11", "\"fe80::1\"", "link-local"},
		{"172.29.1.11", "\"::ffff:172.29.1.11\"", "write 172.29.1.11"},
		{"172.29.1.11", "10.1.2.3", "is inside the cluster's CIDR 10.1.0.0/16"},
		{"[100.64.64.0/18]", "[100.64.64.0/18, 100.65.0.0/18]", "in the same IP family"},
		{"node:", "metrics: {listen: \"127.0.0.1:9464\"}\nnode:", ""},
		{"node:", "metrics: {listen: \"9464\"}\nnode:", "metrics.listen"},
		{"node:", "hubble: {socket: none, listen: \"[::]:7959\", loopback: \"[::1]:4245\"}\nnode:", ""},
		{"node:", "hubble: {socket: hubble.sock}\nnode:", "hubble.socket"},
		{"node:", "hubble: {socket: /run/causeway/agent.sock}\nnode:", "hubble.socket"},
		{"node:", "hubble: {listen: \"7959\"}\nnode:", "hubble.listen"},
		{"node:", "hubble: {loopback: \"0.0.0.0:4245\"}\nnode:", "want a loopback IP"},
		{"node:", "hubble: {loopback: \"172.29.1.11:4245\"}\nnode:", "want a loopback IP"},
		{"node:", "hubble: {loopback: \"127.0.0.1:4245\"}\nflows: {enabled: false}\nnode:", ""},
		{"node:", "xds: {listen: \"7960\"}\nnode:", "xds.listen"},
		{"node:", "encryption: {mode: most}\nnode:", "encryption mode"},
		{"node:", "encryption: {kind: hardware}\nnode:", "auto, kernel and userspace"},
		{"node:", "encryption: {ports: [51871]}\nnode:", "want 2 distinct ports"},
		{"node:", "encryption: {keepalive: 25s}\nnode:", ""},
		{"node:", "encryption: {keepalive: 5ms}\nnode:", "want 1s to 1h"},
		{"node:", "encryption: {rotateEvery: 30d}\nnode:", "is not a duration"},
		{"node:", "encryption: {rotateEvery: 5s}\nnode:", "at least a minute"},
		{"node:", "masquerade: {exclude: [192.0.2.0/24, \"2001:db8::/32\"]}\nnode:", ""},
		{"node:", "masquerade: {enabled: false}\nnode:", ""},
		{"node:", "masquerade: {bpf: true}\nnode:", ""},
		{"node:", "masquerade: {enabled: false, bpf: true}\nnode:", "bpf has no effect"},
		{"node:", "masquerade: {enabled: false, exclude: [192.0.2.0/24]}\nnode:", "no effect without masquerading"},
		{"node:", "masquerade: {exclude: [192.0.2.1/24]}\nnode:", "host bits, write 192.0.2.0/24"},
		{"node:", "masquerade: {exclude: [192.0.2.0]}\nnode:", "line 3: masquerade.exclude[0] must be a CIDR"},
		{"}\nnode:", ", chained: true}\nkubernetes: {inCluster: true}\nmasquerade: {enabled: false}\nnode:", ""},
		{"}\nnode:", ", chained: true}\nkubernetes: {inCluster: true}\nmasquerade: {enabled: true}\nnode:", "primary CNI plugin"},
		{"node:", "peers: [{name: west}]\nnode:", "peers"},
		{"[10.1.0.0/16], serviceCIDRs: [100.64.64.0/18]}\nnode: {name: node1, address: 172.29.1.11, podCIDRs: [10.1.1.0/24]}",
			"[10.1.0.0/16, \"fd00:10::/48\"], serviceCIDRs: [100.64.64.0/18, \"fd00:1::/112\"]}\nnode: {name: node1, address: 172.29.1.11, podCIDRs: [10.1.1.0/24, \"fd00:10:0:1::/64\"]}", ""},
		{"[10.1.0.0/16]", "[10.1.0.0/16, \"fd00::/8\"]", "prefix fd00::/8 is wider than /32"},
		{"[10.1.0.0/16]", "[10.1.0.0/16, \"fd00:10::/126\"]", "prefix fd00:10::/126 is narrower than /125"},
		{", caFile: ca, certFile: cert, keyFile: key", "", ""},
		{"node:", "metrics: {listen: \":9464\"}\nnode:", ""},
		{"node:", "metrics: {listen: \":http\"}\nnode:", "metrics.listen"},
		{"node:", "peering: {endpoints: [west]}\nnode:", "want host:port"},
		{"node:", "peering: {quota: 5}\nnode:", "at least 1000"},
		{"node:", "kubernetes: {kubeconfig: /etc/k, context: east}\nnode:", ""},
		{"node:", "kubernetes: {kubeconfig: /etc/k, inCluster: true}\nnode:", "remove one"},
		{"node:", "kubernetes: {context: east}\nnode:", "without kubeconfig"},
		{"node:", "nodes: 1\nnode:", "nodes"},
		{"node:", "gossip: {mesh: Our Mesh}\nnode:", "gossip: mesh"},
		{"node:", "gossip: {port: 7957}\nnode:", "they must differ"},
	} {
		path := filepath.Join(t.TempDir(), "agent.yaml")
		text := good
		if test.old != "" {
			text = strings.Replace(good, test.old, test.new, 1)
		}
		if err := statefile.Write(path, []byte(text)); err != nil {
			t.Fatal(err)
		}
		_, err := LoadConfig(path)
		if (test.want == "" && err != nil) ||
			(test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want))) {
			t.Errorf("%q instead of %q: error %v, want %q", test.new, test.old, err, test.want)
		}
	}
}

func TestChainedConfig(t *testing.T) {
	for _, test := range []struct {
		change func(*Config)
		want   string
	}{
		{func(*Config) {}, ""},
		{func(c *Config) { c.Encryption.Mode = identity.EncryptAll }, ""},
		{func(c *Config) { c.Kubernetes = KubernetesConfig{} }, "requires Kubernetes"},
	} {
		cfg := Config{
			Cluster:    ClusterConfig{Chained: true},
			Node:       NodeConfig{PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.1.1.0/24")}},
			Kubernetes: KubernetesConfig{InCluster: true},
		}
		test.change(&cfg)
		cfg.setDefaults()
		err := cfg.checkChained()
		if (err == nil) != (test.want == "") || (err != nil && !strings.Contains(err.Error(), test.want)) {
			t.Errorf("%v, want %q", err, test.want)
		}
	}
}

func TestEncryptionOfAllNeedsPodSubnets(t *testing.T) {
	cfg := Config{Cluster: ClusterConfig{
		Chained: true, RouteByAddress: true, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")},
	}}
	cfg.setDefaults()
	if err := cfg.checkPodCIDRs(); err != nil {
		t.Errorf("inter-cluster: %v", err)
	}

	cfg.Encryption.Mode = identity.EncryptAll
	if err := cfg.checkPodCIDRs(); err == nil || !strings.Contains(err.Error(), "plaintext") {
		t.Errorf("all in a VPC: %v", err)
	}

	cfg.Cluster.ExclusivePodCIDRs = true
	if err := cfg.checkPodCIDRs(); err != nil {
		t.Errorf("all with pod subnets: %v", err)
	}
}

func TestTheIncarnationGrowsWhateverTheClockDoes(t *testing.T) {
	file := filepath.Join(t.TempDir(), "incarnation")
	now := time.Now()
	first, err := nextIncarnation(file, now)
	if err != nil || first != uint64(now.UnixNano()) {
		t.Fatalf("the first one is %d (%v)", first, err)
	}
	second, err := nextIncarnation(file, now.Add(-time.Hour))
	if err != nil || second <= first {
		t.Errorf("after the clock went back it is %d (%v), which is not more than %d", second, err, first)
	}
}

func TestAnEmptyInstanceFileIsNoInstance(t *testing.T) {
	file := filepath.Join(t.TempDir(), "instance")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if instance, err := loadInstance(file); err != nil || instance == "" {
		t.Errorf("instance %q, error %v", instance, err)
	}
}

// startDeriving derives the frontends of node east/node1 until the test ends.
func startDeriving(t *testing.T, tables *table.Tables) *services.Deriver {
	node := identity.Node{Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11")}
	b := services.New(tables, node, nil, table.NewRefusals())
	tabletest.Run(t, b.Run)
	return b
}
