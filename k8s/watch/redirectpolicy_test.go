package watch

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/internal/l4"
	"causeway/lb"
)

// slimmedPod returns a pod as the agent keeps it, which strips it twice.
func slimmedPod(t *testing.T, manifest string) *corev1.Pod {
	t.Helper()
	var pod corev1.Pod
	if err := yaml.UnmarshalStrict([]byte(manifest), &pod); err != nil {
		t.Fatal(err)
	}
	slimPod(&pod)
	slimPod(&pod)
	return &pod
}

func TestRedirectPolicies(t *testing.T) {
	pod := func(namespace, app, ip, ready string) *corev1.Pod {
		return slimmedPod(t, fmt.Sprintf(`{metadata: {namespace: %s, labels: {app: %s}},
			status: {podIPs: [{ip: %s}], conditions: [{type: Ready, status: "%s"}]}}`, namespace, app, ip, ready))
	}
	pods := []*corev1.Pod{
		pod("dns", "cache", "10.1.1.5", "True"), pod("dns", "cache", "10.1.1.6", "False"),
		pod("other", "cache", "10.1.1.7", "True"), pod("dns", "web", "10.1.1.8", "True"),
	}
	service := &lb.Service{ClusterIPs: []netip.Addr{netip.MustParseAddr("100.64.0.10")}, Ports: []lb.ServicePort{
		{Name: "dns", Protocol: l4.UDP, Port: 53}, {Name: "dns-tcp", Protocol: l4.TCP, Port: 53},
		{Name: "metrics", Protocol: l4.TCP, Port: 9153},
	}}
	const (
		udp, tcp = `{port: "53", protocol: UDP, name: dns}`, `{port: "53", protocol: TCP, name: dns-tcp}`
		backend  = `redirectBackend: {localEndpointSelector: {matchLabels: {"k8s:app": cache}}, toPorts: [
			{port: "1053", protocol: UDP, name: dns}, {port: "2053", protocol: TCP, name: dns-tcp}]}`
	)
	for frontend, want := range map[string]string{
		"serviceMatcher: {serviceName: a, namespace: dns, toPorts: [" + udp + "]}": "100.64.0.10:53/UDP>10.1.1.5:1053",
		// NodeLocal DNSCache's policy names no port, although kube-dns has one for metrics.
		"serviceMatcher: {serviceName: a, namespace: dns}": "100.64.0.10:53/UDP>10.1.1.5:1053 " +
			"100.64.0.10:53/TCP>10.1.1.5:2053",
		"addressMatcher: {ip: 169.254.20.10, toPorts: [" + tcp + "]}":                             "169.254.20.10:53/TCP>10.1.1.5:2053",
		"serviceMatcher: {serviceName: a, namespace: other}":                                      "create the policy in that namespace",
		`serviceMatcher: {serviceName: a, namespace: dns, toPorts: [{port: "1", protocol: TCP}]}`: "has no port 1/TCP",
		`addressMatcher: {ip: 192.0.2.1, toPorts: [{port: "1", protocol: TCP, name: web}]}`:       `no TCP port named "web"`,
		`addressMatcher: {ip: 192.0.2.1, toPorts: [{port: "65536", protocol: TCP}]}`:              "not from 1 to 65535",
		"addressMatcher: {ip: 127.0.0.1, toPorts: [" + tcp + "]}":                                 "loopback",
		"addressMatcher: {ip: 192.0.2.1, toPort: []}":                                             "unknown field",
		"": "exactly one",
	} {
		var o unstructured.Unstructured
		manifest := "{kind: P, metadata: {namespace: dns, name: p}, spec: {redirectFrontend: {" + frontend + "}, " + backend + "}}"
		if err := yaml.Unmarshal([]byte(manifest), &o); err != nil {
			t.Fatal(err)
		}
		p := parseRedirectPolicy(&o)
		r := p.withBackends(pods)
		frontends, targets, err := r.Resolve(service)
		if err != nil {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %q", frontend, err, want)
			}
			continue
		}
		var got []string
		for _, f := range frontends {
			f.Redirect = false
			for _, to := range targets {
				if to.Port == f.ServicePort {
					got = append(got, fmt.Sprintf("%s>%s:%d", f.FrontendKey, to.Address, to.Number))
				}
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: %q, want %q", frontend, got, want)
		}
	}
}

func FuzzRedirectPolicy(f *testing.F) {
	const ports = `toPorts: [{name: dns, port: "53", protocol: UDP}, {name: tcp, port: "53", protocol: TCP}]`
	const backend = "\nredirectBackend: {localEndpointSelector: {matchLabels: {app: dns}}, " + ports + "}"
	fuzzdoc.Run(f, []string{
		"redirectFrontend: {serviceMatcher: {serviceName: dns, namespace: shop}}" + backend,
		"redirectFrontend: {addressMatcher: {ip: 192.0.2.1, " + ports + "}}" + backend,
	}, func(t *testing.T, text []byte) {
		var spec any
		if yaml.Unmarshal(text, &spec) != nil {
			return
		}
		o := &unstructured.Unstructured{Object: map[string]any{"spec": spec}}
		o.SetNamespace("shop")
		if p := parseRedirectPolicy(o); p.selector == nil || (p.Invalid == "" && p.Address.IsValid() == (p.Service != "")) {
			t.Errorf("want either an address or a Service: %+v", p)
		}
	})
}
