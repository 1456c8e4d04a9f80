package gateway

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
)

func TestMalformedIngressSettingKeepsTheService(t *testing.T) {
	valid := []string{
		"h Prefix / a", AnnotationLoadBalancerClass + ": example.com/internal",
		AnnotationSourceRanges + ": 10.0.0.0/8", AnnotationRequestedIPs + ": 192.0.2.7",
	}
	for _, mistake := range []string{AnnotationSourceRanges + ": 10/8", AnnotationAddresses + ": node", AnnotationRequestedIPs + ": 192.0.2"} {
		t.Run(mistake, func(t *testing.T) {
			w := newIngressWorld(t, Config{})
			w.put(ingressOf("web", valid...))
			w.assign("192.0.2.7")
			w.put(ingressOf("web", append(valid, mistake)...))
			w.expectEvent("Nothing is served")
			w.expect("http://h/", "0")
			if len(w.last.Services)+len(w.last.ServicesGone) > 0 {
				t.Errorf("%d Services were changed, and %v deleted", len(w.last.Services), w.last.ServicesGone)
			}
			w.put(ingressOf("web", valid...))
			w.expect("http://h/", "a")
		})
	}
}

func TestCloudSourceRangesApplyWithoutACloud(t *testing.T) {
	const annotation = "service.beta.kubernetes.io/load-balancer-source-ranges: "
	for name, tc := range map[string]struct {
		cfg  Config
		want string
	}{
		"pool":  {Config{InPool: func(netip.Addr) bool { return true }}, "[10.0.0.0/8]"},
		"nodes": {Config{Addresses: Nodes}, "[10.0.0.0/8]"},
		"cloud": {Config{}, "[]"}, // its proxies may hide the client's address
	} {
		t.Run(name, func(t *testing.T) {
			w := newIngressWorld(t, tc.cfg)
			ing := ingressOf("web", "h Prefix / a", annotation+"10.0.0.0/8")
			w.put(ing)
			if got := fmt.Sprint(w.index.Gateway(idOf(ing)).SourceRanges); got != tc.want {
				t.Errorf("the source ranges are %s, want %s", got, tc.want)
			}
			w.put(ingressOf("web", "h Prefix / a", annotation+"10/8"))
			if name != "cloud" {
				w.expect("http://h/", "0")
			}
		})
	}
}

func TestIngressPathsThatCompete(t *testing.T) {
	const (
		challenge = "/.well-known/acme-challenge/x-1"
		inCilium  = "kubernetes.io/ingress.class: cilium; "
		allowlist = ingressNginx + "allowlist-source-range: 10.0.0.0/8; "
		rewrite   = ingressNginx + "rewrite-target: /$1; "
	)
	for name, tc := range map[string]struct {
		// ingresses are separated by "|", and the oldest is first.
		ingresses string
		want      []string
	}{
		"older prefix":          {allowlist + "h Prefix /admin a | " + rewrite + "h Prefix /admin b", []string{"h/admin/x", "a"}},
		"older regex":           {rewrite + "h Prefix /admin b | h Prefix /admin a", []string{"h/admin/x", "b"}},
		"prefix of equal size":  {rewrite + "h Prefix /(.*) a | h Prefix /auth b", []string{"h/auth/x", "b", "h/x", "a"}},
		"invalid guard at root": {"h Prefix / a | " + allowlist + "h ImplementationSpecific /(?!public) a", []string{"h/x", "503"}},
		"guarded string prefix": {
			"h Prefix / a; h Prefix /wp-login/help c | " + allowlist + "h ImplementationSpecific /wp-login b",
			[]string{"h/wp-login.php", "b", "h/wp-login", "b", "h/wp-login/help", "c", "h/x", "a"},
		},
		"ACME solver in Cilium": {
			inCilium + "tls nope h; h ImplementationSpecific /.* a | " + inCilium + "h ImplementationSpecific " + challenge + " b",
			[]string{"h" + challenge, "b", "h/x", "308"},
		},
		"IP address in spec.tls": {"tls nope h 192.0.2.1; h Prefix / a", []string{"h/", "308"}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newIngressWorld(t, Config{})
			for i, text := range strings.Split(tc.ingresses, " | ") {
				w.put(ingressOf(string(rune('z'-i)), strings.Split(text, "; ")...))
			}
			for i := 0; i < len(tc.want); i += 2 {
				w.expect("http://"+tc.want[i], tc.want[i+1])
			}
		})
	}
}

func numbered(format string, n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprintf(format, i))
	}
	return all
}

func TestOversizedIngressFailsClosed(t *testing.T) {
	allowlist := ingressNginx + "allowlist-source-range: " + strings.Join(numbered("2001:db8:%x::/48", 1000), ",")
	for _, paths := range []int{100, 1000} {
		w := newIngressWorld(t, Config{})
		w.put(ingressOf("public", "h Prefix / a"), ingressOf("admin", append(numbered("h Prefix /admin%d b", paths), allowlist)...))
		w.expectEvent("503")
		w.expect("http://h/admin7", "503", "http://h/", "a")
	}
}

func TestIngressRulesDoNotMultiply(t *testing.T) {
	ing := ingressOf("web", numbered("- Prefix /p%d a", 300)...)
	ing.Spec.TLS = []networkingv1.IngressTLS{{Hosts: numbered("h%d", 300)}}
	w := newIngressWorld(t, Config{})
	w.put(ing)
	w.expect("http://h7/p7", "503")
	for _, c := range w.last.Rows {
		if c.Route != nil && len(c.Route.Rules) != 300 {
			t.Errorf("300 paths became %d rules", len(c.Route.Rules))
		}
	}
}

func TestRegexSizeIsBounded(t *testing.T) {
	for _, pattern := range []string{`/u/[a-z0-9]{1,255}/[a-f0-9]{64}(/|$)(.*)`, strings.Repeat("a", maxRegex), strings.Repeat("(a*)", 1000)} {
		if err := checkRegex(pattern); err != nil {
			t.Error(err)
		}
	}
	if checkRegex(strings.Repeat("a{1000}", 20)) == nil {
		t.Error("140 bytes that compile to 20,000 instructions were accepted")
	}
}
