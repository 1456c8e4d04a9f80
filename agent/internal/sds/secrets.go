package sds

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"maps"
	"slices"
	"strings"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/anypb"

	"causeway/identity/pki"
)

// Resource names. The caller's SPIFFE ID and those of trust domains are names too.
const (
	nameSVID       = "default"
	nameOwnBundle  = "ROOTCA"
	nameAllBundles = "ALL"
)

// wantsValidator reports whether a client is an Envoy with the SPIFFE validator, and has not
// opted out of it. Other clients, and Envoy before 1.18, get a plain trusted_ca, except in the
// secret named ALL.
func wantsValidator(node *corev3.Node) bool {
	optOut := node.GetMetadata().GetFields()["disable_spiffe_cert_validation"]
	if optOut.GetBoolValue() || optOut.GetStringValue() == "true" {
		return false
	}
	v := node.GetUserAgentBuildVersion().GetVersion()
	return v.GetMajorNumber() > 1 || (v.GetMajorNumber() == 1 && v.GetMinorNumber() >= 18)
}

// identity is what one caller may get.
type identity struct {
	svid *workload.X509SVID
	// bundles holds concatenated DER by the trust domain's SPIFFE ID. domain is
	// the key of the caller's own.
	bundles map[string][]byte
	domain  string
}

// respond returns the named secrets, or without names the SVID and each bundle.
// The version depends only on their content.
func respond(x *workload.X509SVIDResponse, names []string, plain bool) (*discoveryv3.DiscoveryResponse, error) {
	own := x.Svids[0]
	id, err := spiffeid.FromString(own.SpiffeId)
	if err != nil {
		return nil, err
	}
	caller := identity{svid: own, domain: id.TrustDomain().IDString(), bundles: map[string][]byte{}}
	for domain, roots := range x.FederatedBundles {
		if len(roots) > 0 { // Envoy would reject all of ALL.
			caller.bundles[domain] = roots
		}
	}
	caller.bundles[caller.domain] = own.Bundle
	if len(names) == 0 {
		names = append(slices.Sorted(maps.Keys(caller.bundles)), own.SpiffeId)
	}
	response := &discoveryv3.DiscoveryResponse{TypeUrl: secretType}
	sum := sha256.New()
	for _, name := range names {
		secret, err := caller.secret(name, plain)
		if err != nil {
			return nil, err
		}
		secret.Name = name
		resource, err := anypb.New(secret)
		if err != nil {
			return nil, err
		}
		sum.Write(resource.Value)
		response.Resources = append(response.Resources, resource)
	}
	response.VersionInfo = hex.EncodeToString(sum.Sum(nil)[:8])
	return response, nil
}

func (c identity) secret(name string, plain bool) (*tlsv3.Secret, error) {
	switch name {
	case nameSVID, c.svid.SpiffeId:
		chain, err := certificates(c.svid.X509Svid)
		key := pki.EncodePEM("PRIVATE KEY", c.svid.X509SvidKey)
		return &tlsv3.Secret{Type: &tlsv3.Secret_TlsCertificate{
			TlsCertificate: &tlsv3.TlsCertificate{CertificateChain: chain, PrivateKey: inline(key)},
		}}, err
	case nameAllBundles: // In one pool of roots, any domain could sign for any other.
		return c.validator(slices.Sorted(maps.Keys(c.bundles))...)
	case nameOwnBundle:
		name = c.domain
	}
	id, err := spiffeid.FromString(name)
	switch {
	case err != nil:
		return nil, status.Errorf(codes.InvalidArgument,
			"unknown secret %.300q: want default, ROOTCA, ALL, %s or spiffe://TRUST-DOMAIN", name, c.svid.SpiffeId)
	case id.Path() != "":
		return nil, status.Errorf(codes.PermissionDenied, "the caller is %s, not %.300s", c.svid.SpiffeId, name)
	case c.bundles[name] == nil:
		// SDS cannot delete a secret, and Envoy would keep trusting a domain that was
		// removed. No certificate has this hash.
		roots, err := certificates(c.svid.Bundle)
		return validation(&tlsv3.CertificateValidationContext{
			TrustedCa: roots, VerifyCertificateHash: []string{strings.Repeat("00", sha256.Size)},
		}), err
	case plain:
		roots, err := certificates(c.bundles[name])
		return validation(&tlsv3.CertificateValidationContext{TrustedCa: roots}), err
	}
	return c.validator(name)
}

// validator verifies a peer against the bundle of the trust domain in its SVID.
func (c identity) validator(domains ...string) (*tlsv3.Secret, error) {
	config := &tlsv3.SPIFFECertValidatorConfig{}
	for _, domain := range domains {
		roots, err := certificates(c.bundles[domain])
		if err != nil {
			return nil, err
		}
		config.TrustDomains = append(config.TrustDomains, &tlsv3.SPIFFECertValidatorConfig_TrustDomain{
			Name: strings.TrimPrefix(domain, "spiffe://"), TrustBundle: roots,
		})
	}
	typed, err := anypb.New(config)
	return validation(&tlsv3.CertificateValidationContext{
		CustomValidatorConfig: &corev3.TypedExtensionConfig{Name: "envoy.tls.cert_validator.spiffe", TypedConfig: typed},
	}), err
}

func validation(context *tlsv3.CertificateValidationContext) *tlsv3.Secret {
	return &tlsv3.Secret{Type: &tlsv3.Secret_ValidationContext{ValidationContext: context}}
}

// certificates converts concatenated DER to PEM.
func certificates(der []byte) (*corev3.DataSource, error) {
	certs, err := x509.ParseCertificates(der)
	return inline(pki.EncodeCerts(certs)), err
}

func inline(data []byte) *corev3.DataSource {
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineBytes{InlineBytes: data}}
}
