package gateway

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/lb/globaldns/declare"
)

var dnsConfig = Config{DNSZones: []string{"g.test"}}

func dnsGateway(annotations, listeners string) string {
	return gatewayWith(listeners) + `, metadata: {annotations: {causeway.io/global-dns: "true", ` + annotations + `}}`
}

func dnsRoute(hostnames, backends string) string {
	return "HTTPRoute r: spec: {parentRefs: [{name: gw}], hostnames: [" + hostnames + "], " +
		"rules: [{backendRefs: [" + backends + "]}]}"
}

// expectNames takes lines of "KIND HOST ADDRESSES SERVICES UNSERVED".
func expectNames(t testing.TB, translator *Translator, want ...string) {
	t.Helper()
	var got []string
	for _, r := range translator.NameRequests() {
		if err := r.Check(); err != nil {
			t.Error(err)
		}
		for _, h := range r.Hosts {
			got = append(got, fmt.Sprintf("%s %s %v %v %t", r.Kind, h.Name, r.Addresses, h.Services, h.Unserved))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

func expectDNSEvent(t testing.TB, events []Event, text string) {
	t.Helper()
	if !slices.ContainsFunc(events, func(e Event) bool {
		return e.Reason == declare.Reason && strings.Contains(e.Message, text)
	}) {
		t.Errorf("no Event with %q in %v", text, events)
	}
}

func TestAGatewayRequestsItsRoutesNames(t *testing.T) {
	const named, web = "{name: http, port: 80, protocol: HTTP, hostname: shop.g.test}", "{name: web, port: 80}"
	c := newCluster(t, dnsConfig, dnsGateway("", named))
	c.assign("gw", "[{ip: 192.0.2.9}]")
	expectNames(t, c.translator, "Gateway shop.g.test [192.0.2.9] [] true")

	c.apply(dnsRoute("", web+", {name: retired, port: 80, weight: 0}"))
	expectNames(t, c.translator, "HTTPRoute shop.g.test [192.0.2.9] [app/web] false")
	c.apply(dnsRoute("", web+", {name: missing, port: 80}"))
	expectNames(t, c.translator, "HTTPRoute shop.g.test [192.0.2.9] [app/web] true")

	c.apply(dnsGateway("", httpListener), dnsRoute(`a.g.test, "*.b.g.test", shop.example.com`, web))
	expectNames(t, c.translator,
		"HTTPRoute *.b.g.test [192.0.2.9] [app/web] false", "HTTPRoute a.g.test [192.0.2.9] [app/web] false")
	expectDNSEvent(t, c.events, "outside the global DNS zones (g.test): shop.example.com")

	c.apply(dnsGateway("causeway.io/global-dns-hosts: edge.g.test", httpListener), dnsRoute("shop.example.com", web))
	expectNames(t, c.translator, "HTTPRoute edge.g.test [192.0.2.9] [app/web] false")
	c.translator.SetServed(netip.MustParseAddr("192.0.2.9"), false)
	if !c.translator.Flush(c.now).NamesChanged {
		t.Error("the change was not reported")
	}
	expectNames(t, c.translator, "HTTPRoute edge.g.test [192.0.2.9] [] true")

	c.apply(gatewayWith(httpListener))
	expectNames(t, c.translator)
}

func TestAListenerWithoutItsCertificateIsUnserved(t *testing.T) {
	const https = "{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}"
	c := newCluster(t, dnsConfig, dnsGateway("", httpListener+", "+https),
		dnsRoute("shop.g.test", "{name: web, port: 80}"))
	c.assign("gw", "[{ip: 192.0.2.9}]")
	expectNames(t, c.translator, "HTTPRoute shop.g.test [192.0.2.9] [app/web] true")
	c.apply(tlsSecret(t, "tls", "shop.g.test"))
	expectNames(t, c.translator, "HTTPRoute shop.g.test [192.0.2.9] [app/web] false")
}

func TestTheAnnotationIsNeverIgnoredSilently(t *testing.T) {
	expectDNSEvent(t, newCluster(t, Config{}, dnsGateway("", httpListener)).events, "global DNS is disabled")
	other := strings.Replace(dnsGateway("", httpListener), "causeway,", "other,", 1)
	expectDNSEvent(t, newCluster(t, dnsConfig, other).events, "Causeway does not serve this Gateway")
	c := newCluster(t, dnsConfig, dnsGateway("", httpListener), dnsRoute("", "{name: web, port: 80}"))
	expectDNSEvent(t, c.events, "it has no host name")
}

func TestAnIngressRequestsItsRulesNames(t *testing.T) {
	w := newIngressWorld(t, Config{DNSZones: dnsConfig.DNSZones, Standalone: true})
	ing := ingressOf("web", "shop.g.test Prefix / a", "shop.g.test Prefix /b b", "blog.g.test Prefix / c")
	ing.Annotations = map[string]string{declare.Annotation: "true", declare.AnnotationTarget: "198.51.100.1"}
	w.put(ing)
	expectNames(t, w.translator,
		"Ingress blog.g.test [198.51.100.1] [shop/c] false", "Ingress shop.g.test [198.51.100.1] [shop/a shop/b] false")
}
