package options_test

import (
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/ports"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/settings"
)

func TestSPIFFEOptionsAreValidated(t *testing.T) {
	for want, w := range map[string]options.WorkloadIdentity{
		"require --workload-identity":     {TrustDomain: "corp"},
		"lower case":                      {Enabled: true, TrustDomain: "spiffe://corp"},
		"reserved for cluster other":      {Enabled: true, TrustDomain: "other.causeway"},
		"--svid-granularity":              {Enabled: true, Granularity: "node"},
		"--svid-dns-domain":               {Enabled: true, DNSDomain: "*.local"},
		"requires --bundle-endpoint-port": {Enabled: true, BundleEndpointSecret: "web"},
		"already in use":                  {Enabled: true, BundleEndpointPort: 7966},
	} {
		o := sample.Minimal()
		o.WorkloadIdentity = w
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestGatewayOptionsAreValidated(t *testing.T) {
	for _, c := range []struct {
		gateway options.Gateway
		pool    []string
		want    string
	}{
		{gateway: options.Gateway{Enabled: true, Addresses: "nodes", IngressMode: "dedicated"}, pool: []string{"192.0.2.10-192.0.2.20"}},
		{pool: []string{"2001:db8::/120"}},
		{gateway: options.Gateway{Enabled: true, Addresses: "node"}, want: `--gateway-addresses "node"`},
		{gateway: options.Gateway{Enabled: true, IngressMode: "own"}, want: `--ingress-mode "own"`},
		{gateway: options.Gateway{IngressMode: "shared"}, want: "require --gateway"},
		{pool: []string{"192.0.2.20-192.0.2.10"}, want: "--address-pool: "},
		{pool: []string{"10.1.2.0/24"}, want: "overlaps the cluster's CIDR 10.1.0.0/16"},
		{pool: []string{"10.95.255.0-10.97.0.0"}, want: "overlaps the cluster's CIDR 10.96.0.0/16"},
	} {
		o := sample.Minimal()
		o.Gateway = c.gateway
		o.AddressPool = c.pool
		if err := o.Check(); (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestOptionsSayWhatIsWrong(t *testing.T) {
	for want, change := range map[string]func(*options.Options){
		"--pod-cidr":                  func(o *options.Options) { o.PodCIDRs = nil },
		"--service-cidr":              func(o *options.Options) { o.ServiceCIDRs = nil },
		"--cluster-name":              func(o *options.Options) { o.ClusterName = "East 1" },
		"--namespace":                 func(o *options.Options) { o.Namespace = "a b" },
		"--image":                     func(o *options.Options) { o.Image = "a b" },
		"--mode":                      func(o *options.Options) { o.Mode = "other" },
		"--encryption":                func(o *options.Options) { o.Encryption = "some" },
		"write 192.0.2.0/24":          func(o *options.Options) { o.Masquerade.Exclude = []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")} },
		"not one of auto, on and off": func(o *options.Options) { o.BigTCP = "yes" },
		"--routing: ":                 func(o *options.Options) { o.Routing = "native" },
		"or --routing tunnel":         func(o *options.Options) { o.Routing = "hybrid" },
		"hybrid is not supported": func(o *options.Options) {
			o.Mode = options.ModeChained
			o.Encryption = "off"
			o.Routing = "hybrid"
		},
		"--lb-algorithm: want random or maglev": func(o *options.Options) { o.LoadBalancer.Algorithm = "round-robin" },
		"DenyServiceExternalIPs": func(o *options.Options) {
			o.Mode = options.ModeChained
			o.Encryption = "off"
			o.LoadBalancer.IgnoreExternalIPs = true
		},
		"--big-tcp on is not supported": func(o *options.Options) {
			o.Mode = options.ModeChained
			o.Encryption = "off"
			o.BigTCP = "on"
		},
		"the primary CNI plugin masquerades": func(o *options.Options) {
			o.Mode = options.ModeChained
			o.Encryption = "off"
			o.Masquerade.Enabled = new(true)
		},
		"--masquerade=false": func(o *options.Options) {
			o.Masquerade = settings.Masquerade{
				Enabled: new(false), Exclude: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
			}
		},
		"--api-server":         func(o *options.Options) { o.APIServer = options.ParseAPIServer("https://192.0.2.1:6443") },
		"--etcd-members 2":     func(o *options.Options) { o.Etcd.Members = 2 },
		"--etcd-storage-size":  func(o *options.Options) { o.Etcd.StorageSize = "much" },
		"--etcd-storage-class": func(o *options.Options) { o.Etcd.StorageClass = "Fast One" },
		"the etcd token":       func(o *options.Options) { o.Etcd.Token = "$(x)" },
		"overlap":              func(o *options.Options) { o.ServiceCIDRs = o.PodCIDRs },
		"--etcd-nodes a,b":     func(o *options.Options) { o.Etcd.Nodes = []string{"a", "b"} },
		"--etcd-nodes a,b,a":   func(o *options.Options) { o.Etcd.Nodes = []string{"a", "b", "a"} },
		"mutually exclusive": func(o *options.Options) {
			o.Etcd.Nodes = []string{"a", "b", "c"}
			o.Etcd.StorageClass = "fast"
		},
		"--cni-bin-dir":          func(o *options.Options) { o.CNI.BinDir = "bin" },
		"--cni-conf-dir":         func(o *options.Options) { o.CNI.ConfDir = "/etc/../x y" },
		"--etcd-members 0: want": func(o *options.Options) { o.Etcd.Members = 0 },
	} {
		o := sample.Minimal()
		change(&o)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	o := sample.Minimal()
	if err := o.Check(); err != nil {
		t.Error(err)
	}
}

func TestIssuerOptionsAreValidated(t *testing.T) {
	for want, change := range map[string]func(*options.Options){
		"requires --workload-identity": func(o *options.Options) { o.WorkloadIdentity.Enabled = false },
		"exclude each other":           func(o *options.Options) { o.WorkloadIdentity.CASecret = "corporate" },
		"three times the SVID":         func(o *options.Options) { o.WorkloadIdentity.CAIssuer += "?lifetime=2h" },
		"option dir":                   func(o *options.Options) { o.WorkloadIdentity.CAIssuer += "?dir=/etc" },
		"require --tls-inspection":     func(o *options.Options) { o.InspectionCA.Issuer = sample.VaultURL },
		"--inspection-ca-issuer: want": func(o *options.Options) {
			o.TLSInspection.Enabled = true
			o.InspectionCA.Issuer = "vault"
		},
		"uses that Secret itself": func(o *options.Options) {
			o.TLSInspection.Enabled = true
			o.InspectionCA.Secret = naming.Authority
		},
	} {
		o := sample.Minimal()
		o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, CAIssuer: sample.CertManagerURL}
		change(&o)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestJWTOptionsAreValidated(t *testing.T) {
	for want, w := range map[string]options.WorkloadIdentity{
		"require --workload-identity": {JWT: options.JWT{TTL: "1m"}},
		`--jwt-ttl: "2h"`:             {Enabled: true, JWT: options.JWT{TTL: "2h"}},
		"trailing slash":              {Enabled: true, JWT: options.JWT{Issuer: "https://oidc.example/"}},
		"--oidc-port":                 {Enabled: true, JWT: options.JWT{Issuer: "https://oidc.example", Port: 7966}},
	} {
		o := sample.Minimal()
		o.WorkloadIdentity = w
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestUIOptionsAreChecked(t *testing.T) {
	for want, u := range map[string]options.UI{
		"require --ui":            {BasePath: "/causeway"},
		"--ui-base-path":          {Enabled: true, BasePath: "//example.com"},
		"--ui-user-header":        {Enabled: true, UserHeader: "X User"},
		"--ui-group-prefix":       {Enabled: true, GroupPrefix: "a --trusted-proxies=::/1"},
		`proxies "0.0.0.0/0"`:     {Enabled: true, TrustedProxies: []string{"0.0.0.0/0"}},
		`proxies "192.0.2.256"`:   {Enabled: true, TrustedProxies: []string{"192.0.2.256"}},
		"--ui-allow-namespaces":   {Enabled: true, AllowNamespaces: []string{"*"}},
		"want 192.0.2.0/24":       {Enabled: true, AllowCIDRs: []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}},
		"in use for --ui-agent-p": {Enabled: true, AgentPort: ports.Metrics},
	} {
		o := sample.Minimal()
		o.UI = u
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", u, err, want)
		}
	}
}

func TestWorkloadIdentityOptionsAreValidated(t *testing.T) {
	for want, change := range map[string]func(*options.Options){
		"require --workload-identity": func(o *options.Options) { o.WorkloadIdentity = options.WorkloadIdentity{TTL: "1h"} },
		`--svid-ttl: "5s"`:            func(o *options.Options) { o.WorkloadIdentity.TTL = "5s" },
		"uses that Secret itself":     func(o *options.Options) { o.WorkloadIdentity.CASecret = naming.Authority },
		`--workload-ca-secret "a/b"`:  func(o *options.Options) { o.WorkloadIdentity.CASecret = "a/b" },
		"with --mode chained": func(o *options.Options) {
			o.Mode = options.ModeChained
			o.Encryption = "off"
			o.WorkloadIdentity.CSIDriver = "none"
		},
		`--csi-driver "a/b"`:      func(o *options.Options) { o.WorkloadIdentity.CSIDriver = "a/b" },
		`--kubelet-dir "/a/../b"`: func(o *options.Options) { o.WorkloadIdentity.KubeletDir = "/a/../b" },
	} {
		o := sample.Minimal()
		o.WorkloadIdentity.Enabled = true
		change(&o)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestCheckRejectsBadPodOptions(t *testing.T) {
	for want, change := range map[string]func(*options.Options){
		"--wireguard-ports":        func(o *options.Options) { o.Ports.WireGuard = []uint16{51881} },
		"in use for --gossip-port": func(o *options.Options) { o.VXLANPort = 7956 },
		"the policy proxy":         func(o *options.Options) { o.Ports.Peering = ports.PolicyProxy },
		"--agent-resources":        func(o *options.Options) { _ = o.Agent.SetResources([]string{"requests.cpu=2", "limits.cpu=1"}) },
		"--etcd-resources":         func(o *options.Options) { _ = o.Etcd.SetResources([]string{"limits.ram=1Gi"}) },
		"--etcd-tolerations":       func(o *options.Options) { o.Etcd.SetTolerations([]string{"a=b:Never"}) },
		"--agent-node-selector":    func(o *options.Options) { o.Agent.NodeSelector = map[string]string{"a b": "c"} },
		"--etcd-pod-labels":        func(o *options.Options) { o.Etcd.PodLabels = map[string]string{"a": "b c"} },
		"--agent-pod-annotations":  func(o *options.Options) { o.Agent.PodAnnotations = map[string]string{"a b": ""} },
		"--agent-priority-class":   func(o *options.Options) { o.Agent.PriorityClassName = "High" },
		"--agent-update-strategy":  func(o *options.Options) { o.Agent.UpdateStrategy = options.ParseUpdateStrategy("0") },
		"--mtu":                    func(o *options.Options) { o.MTU = 1000 },
		"--image-pull-secrets":     func(o *options.Options) { o.ImagePullSecrets = []string{"A"} },
		"--monitoring-labels":      func(o *options.Options) { o.Metrics.Labels = map[string]string{"a": "b c"} },
	} {
		o := sample.Minimal()
		change(&o)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
