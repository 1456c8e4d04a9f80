package gateway

import "testing"

const (
	trustCA     = "caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]"
	trustSystem = "wellKnownCACertificates: System"
)

func policyWith(name, section, validation string) string {
	if section != "" {
		section = ", sectionName: " + section
	}
	return "BackendTLSPolicy " + name + ": spec: {targetRefs: [{group: '', kind: Service, name: web" + section + "}], validation: {" + validation + "}}"
}

func TestPolicyPrecedence(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(allListeners), policyWith("older", "", trustSystem+", hostname: older.com"),
		policyWith("newer", "", trustSystem+", hostname: newer.com"), policyWith("typo", "htps", trustSystem+", hostname: typo.com"),
		policyWith("section", "https", trustSystem+", hostname: section.com, subjectAltNames: [{type: Hostname, hostname: '*.a.com'}, {type: URI, uri: 'spiffe://a/b'}]"))
	c.expect("BackendTLSPolicy older", "gw:Accepted=")

	c.apply(routeWith("HTTPRoute", "{backendRefs: [{name: web, port: 80}, {name: web, port: 443}]}"), routeWith("TLSRoute", toWeb), routeWith("TCPRoute", toWeb))
	backends := c.route("HTTPRoute r").Rules[0].Backends
	expectYAML(t, []any{backends[0].TLS, backends[1].TLS, c.route("TLSRoute r").Rules[0].Backends[0].TLS, c.route("TCPRoute r").Rules[0].Backends[0].TLS},
		"[{hostname: older.com}, {hostname: section.com, dnsNames: ['*.a.com'], uris: ['spiffe://a/b']}, null, {hostname: older.com}]")
	c.expect("BackendTLSPolicy older", "gw:Accepted=True/Accepted gw:ResolvedRefs=True/ResolvedRefs")
	c.expect("BackendTLSPolicy section", "gw:Accepted=True/Accepted")
	c.expect("BackendTLSPolicy newer", "gw:Accepted=False/Conflicted")
	c.expect("BackendTLSPolicy typo", "gw:Accepted=False/TargetNotFound")

	c.remove("BackendTLSPolicy older", "HTTPRoute r", "TCPRoute r")
	c.expect("BackendTLSPolicy newer", "gw:Accepted=")
	c.apply(tlsSecret(t, "a"), gatewayWith("{name: tls, port: 443, protocol: TLS, tls: {certificateRefs: [{name: a}]}}"))
	c.expect("BackendTLSPolicy newer", "gw:Accepted=True/Accepted")
	expectYAML(t, c.route("TLSRoute r").Rules[0].Backends[0].TLS, "{hostname: newer.com}")
}

func TestInvalidPolicyFailsClosed(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", toWeb), "ConfigMap ca: data: {ca.crt: junk}",
		policyWith("p", "", ""), policyWith("fallback", "", trustSystem+", hostname: a.com"))
	for validation, want := range map[string]string{
		"hostname: a.com, " + trustCA: "NoValidCACertificate gw:ResolvedRefs=False/InvalidCACertificateRef",
		"hostname: a.com, caCertificateRefs: [{group: a.com, kind: ConfigMap, name: ca}]":                        "NoValidCACertificate gw:ResolvedRefs=False/InvalidKind",
		"hostname: a.com, caCertificateRefs: [{group: certificates.k8s.io, kind: ClusterTrustBundle, name: ca}]": "NoValidCACertificate gw:ResolvedRefs=False/InvalidKind",
		"hostname: a.com": "Invalid",
		"hostname: a.com, wellKnownCACertificates: Other":                         "Invalid",
		"hostname: a.com, " + trustCA + ", " + trustSystem:                        "Invalid",
		"hostname: a.com, subjectAltNames: [{type: URI, uri: x}], " + trustSystem: "Invalid",
		trustSystem: "Invalid",
	} {
		c.apply(policyWith("p", "", validation))
		c.expect("BackendTLSPolicy p", "gw:Accepted=False/"+want)
		c.expect("HTTPRoute r", "gw:ResolvedRefs=False/InvalidBackendTLSPolicy")
		if c.route("HTTPRoute r").Rules[0].Backends[0].Invalid == "" {
			t.Errorf("with %s, the backend gets requests", validation)
		}
	}
	c.apply(policyWith("p", "", "hostname: a.com, "+trustCA))
	c.apply(caConfigMap(t, "ca"))
	if b := c.route("HTTPRoute r").Rules[0].Backends[0]; b.Invalid != "" || b.TLS.CAs == "" {
		t.Errorf("with a valid CA, the backend is %s", encoded(b))
	}
}

func TestPolicyForAMissingPortClosesThoseWithoutOne(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", toWeb),
		policyWith("p", "htp", trustSystem+", hostname: a.com"))
	c.expect("HTTPRoute r", "gw:ResolvedRefs=False/InvalidBackendTLSPolicy")
	c.expect("BackendTLSPolicy p", "gw:Accepted=False/TargetNotFound")

	c.apply("Service web: spec: {ports: [{name: http, port: 80}, {name: htp, port: 81}]}")
	c.expect("HTTPRoute r", "gw:ResolvedRefs=True/ResolvedRefs")
}

func TestPolicyAppliesToAnIngress(t *testing.T) {
	w := newIngressWorld(t, Config{})
	w.put(ingressService("shop", "web"), manifest(t, policyWith("shop/p", "", trustSystem+", hostname: a.com")),
		ingressOf("older", "h Prefix /older b", ingressNginx+"backend-protocol: HTTPS", ingressNginx+"proxy-ssl-name: other"))

	for _, protocol := range []string{"HTTP", "HTTPS"} {
		w.put(ingressOf("web", "h Prefix / web", ingressNginx+"backend-protocol: "+protocol))
		rule, _ := w.find("http://h/")
		expectYAML(t, rule.Backends[0].TLS, "{hostname: a.com}")
	}

	w.put(manifest(t, policyWith("shop/p", "", "hostname: a.com")))
	w.expect("http://h/", "500")
	w.expectEvent("BackendTLSPolicy shop/p is not accepted")
}
