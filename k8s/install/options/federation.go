package options

import (
	"errors"
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/spiffe/svid"
)

// checkSPIFFE checks the identity settings and the bundle endpoint.
func (w WorkloadIdentity) checkSPIFFE(cluster string) error {
	hasEndpoint := w.BundleEndpointPort != 0 || w.BundleEndpointSecret != ""
	if !w.Enabled && (hasEndpoint || w.TrustDomain+w.Granularity+w.DNSDomain != "") {
		return errors.New("--trust-domain, --svid-granularity, --svid-dns-domain and the bundle endpoint " +
			"require --workload-identity")
	}
	if err := svid.CheckTrustDomain(w.TrustDomain); w.TrustDomain != "" && err != nil {
		return fmt.Errorf("--trust-domain: %w", err)
	}
	if owner, reserved := svid.DefaultOwner(w.TrustDomain, meshName); reserved && owner != cluster {
		return fmt.Errorf("--trust-domain %s is reserved for cluster %s: choose another", w.TrustDomain, owner)
	}
	if err := svid.Granularity(w.Granularity).Check(); err != nil {
		return fmt.Errorf("--svid-granularity: %w", err)
	}
	for _, name := range [][2]string{
		{"--svid-dns-domain", w.DNSDomain}, {"--bundle-endpoint-secret", w.BundleEndpointSecret},
	} {
		if problems := validation.IsDNS1123Subdomain(name[1]); name[1] != "" && len(problems) > 0 {
			return fmt.Errorf("%s %q: %s", name[0], name[1], strings.Join(problems, "; "))
		}
	}
	if w.BundleEndpointSecret != "" && w.BundleEndpointPort == 0 {
		return errors.New("--bundle-endpoint-secret requires --bundle-endpoint-port")
	}
	return nil
}
