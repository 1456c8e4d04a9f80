package envoy

import (
	"cmp"
	"slices"
	"strings"

	"causeway/identity/pki"
	"causeway/lb"
	"causeway/lb/routing"
)

const upstreamTLSType = "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext"

// systemCAs are the usual paths of the public CAs.
var systemCAs = []string{"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"}

// upstreamTLS reads a cluster's transport_socket. The error is that of a Secret
// that cannot be used.
func (t *translation) upstreamTLS(socket *node) (tls *routing.BackendTLS, err error) {
	if socket == nil {
		return nil, nil
	}
	socket.harmless("name")
	n := socket.need("typed_config").as(upstreamTLSType)
	n.harmless("max_session_keys")
	n.off("allow_renegotiation", "auto_host_sni")
	tls = &routing.BackendTLS{Hostname: host(n.get("sni"))}
	common := n.get("common_tls_context")
	common.harmless("alpn_protocols") // The proxy offers the protocol that it is going to use.
	common.unsupported("refer to a Secret in tls_certificate_sds_secret_configs", "tls_certificates")
	tlsParameters(common.get("tls_params"))
	for _, secret := range common.get("tls_certificate_sds_secret_configs").list(1) {
		if field, name, ok := secretName(secret); ok {
			if tls.ClientCertificate, err = t.Resolver.Certificate(name); err != nil {
				field.unresolved("%v", err)
			}
		}
	}

	var context, secret *node
	kind, field := common.oneOf("validation_context", "validation_context_sds_secret_config",
		"combined_validation_context")
	switch kind {
	case "validation_context":
		context = field
	case "validation_context_sds_secret_config":
		secret = field
	case "combined_validation_context":
		context, secret = field.need("default_validation_context"), field.need("validation_context_sds_secret_config")
	}
	trusts := t.validationContext(context, tls)
	if field, name, ok := secretName(secret); ok {
		cas, failure := t.Resolver.CAs(name)
		if failure != nil {
			field.unresolved("%v", failure)
		}
		tls.CAs = cas
		trusts = true
		err = cmp.Or(err, failure)
	}
	switch names := len(tls.DNSNames)+len(tls.URIs) > 0; {
	case names && !trusts:
		context.complain("matching names needs trusted_ca")
	case !trusts:
		tls.Unverified = true
	case n.get("auto_sni_san_validation").flag(false):
		n.need("sni")
		tls.DNSNames = nil
		tls.URIs = nil
	case !names:
		tls.AnyName = true
	}
	return tls, err
}

// secretName reads an SdsSecretConfig. Cilium calls a Secret NAMESPACE/NAME.
func secretName(n *node) (field *node, name lb.Name, ok bool) {
	n.harmless("sds_config")
	field = n.need("name")
	if field == nil {
		return nil, name, false
	}
	name, err := parseName(field.text())
	return field, name, field.check(err)
}

func tlsParameters(n *node) {
	n.ignored("the proxy uses Go's defaults", "cipher_suites", "ecdh_curves", "signature_algorithms")
	n.get("tls_minimum_protocol_version").enum("TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2")
	highest := n.get("tls_maximum_protocol_version")
	if highest.enum("TLS_AUTO", "", "", "TLSv1_2", "TLSv1_3") == "TLSv1_2" {
		highest.approximate("the proxy also offers TLS 1.3")
	}
}

// validationContext reads a CertificateValidationContext into tls, and reports
// whether it names any CAs.
func (t *translation) validationContext(n *node, tls *routing.BackendTLS) (trusts bool) {
	n.off("allow_expired_certificate")
	n.get("trust_chain_verification").enum("VERIFY_TRUST_CHAIN")
	for _, san := range n.get("match_typed_subject_alt_names").list(32) {
		kind := san.need("san_type").enum("", "", "DNS", "URI")
		name := t.exactName(san.need("matcher"))
		if kind == "URI" {
			tls.URIs = append(tls.URIs, name)
		} else {
			tls.DNSNames = append(tls.DNSNames, name)
		}
	}
	for _, matcher := range n.get("match_subject_alt_names").list(32) {
		if name := t.exactName(matcher); strings.Contains(name, "://") {
			tls.URIs = append(tls.URIs, name)
		} else {
			tls.DNSNames = append(tls.DNSNames, name)
		}
	}
	ca := n.get("trusted_ca")
	if ca == nil {
		return n.get("system_root_certs").isObject()
	}
	if slices.Contains(systemCAs, ca.get("filename").text()) {
		return true
	}
	tls.CAs = certificates(ca.data(maxSpec))
	if tls.CAs == "" && ca.get("filename") == nil {
		ca.complain("it has no valid PEM certificate")
	}
	return true
}

func (t *translation) exactName(n *node) string {
	m := t.stringMatcher(n)
	if m.kind != "exact" || m.value == "" {
		n.complain("only an exact name is supported")
	}
	return m.value
}

// certificates returns the certificates in PEM text, or "" if one is malformed.
// Anything else is dropped: anyone may see a row.
func certificates(text string) string {
	bundle, err := pki.OnlyCerts([]byte(text))
	if err != nil {
		return ""
	}
	return string(bundle)
}
