// Package sample has options for the tests of the installer's packages.
package sample

import (
	"net/netip"

	"causeway/k8s/install/options"
)

// GlobalDNS returns a section that has every setting.
func GlobalDNS() options.GlobalDNS {
	return options.GlobalDNS{
		Zones: []string{"g.example.com", "g.example.org"}, Mode: options.GlobalDNSLoadBalancer, Port: 5353,
		Annotations: map[string]string{"service.beta.kubernetes.io/aws-load-balancer-scheme": "internet-facing"},
		Addresses:   []string{"192.0.2.53", "2001:db8::53"}, NameServerPeers: []string{"west"}, TTL: "30s", Probe: true,
		ACMEDomain: "acme.example.com", RateLimit: 1_000_000, Resolvers: []string{"192.0.2.1", "[2001:db8::1]:5353"},
		SkipDelegationCheck: true,
	}
}

// Minimal returns valid options that enable no feature.
func Minimal() options.Options {
	o := options.Options{
		ClusterName:  "east",
		PodCIDRs:     []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")},
		ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")},
		APIServer:    options.ParseAPIServer("192.0.2.1:6443"),
		Etcd:         options.Etcd{Token: "0123456789abcdef"},
	}
	o.SetDefaults()
	return o
}

// WithUI enables the UI with every setting, and calls WithWorkloads.
func WithUI(o *options.Options) {
	WithWorkloads(o)
	o.Hubble = options.Hubble{Service: true, Port: 4244}
	o.UI = options.UI{
		Enabled: true, BasePath: "/causeway/", AgentPort: 8969, Observers: []string{"system:authenticated", `a "b": {c}`},
		AllowNamespaces: []string{"sso", "1"}, AllowGateways: true,
		AllowCIDRs:     []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32")},
		TrustedProxies: []string{"proxy.sso.svc", "2001:db8::/64", "192.0.2.1"},
		UserHeader:     "X-Email", GroupsHeader: "X-Groups", UserPrefix: "https://id.example.com#", GroupPrefix: "oidc:",
	}
}

// WithWorkloads changes the resources and the scheduling of all pods.
func WithWorkloads(o *options.Options) {
	o.ImagePullSecrets = []string{"registry"}
	o.Gateway.Enabled = true
	o.Metrics = options.Metrics{PodMonitor: true, Rules: true, Labels: map[string]string{"release": "prometheus"}}
	for name, w := range o.Workloads() {
		_ = w.SetResources([]string{"requests.cpu=250m", "limits.memory=1Gi"})
		w.SetTolerations([]string{"dedicated=" + name + ":NoSchedule", "spot"})
		w.NodeSelector = map[string]string{"pool": name}
	}
}

// URLs of upstream CAs.
const (
	VaultURL       = "vault://vault.example:8200/pki?role=a&secret=vault"
	CertManagerURL = "cert-manager:Issuer/a"
)
