package options

import (
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/spiffe/svid"
	"causeway/internal/helmvalues"
)

// checkSPIFFE checks the identity settings and the bundle endpoint.
func (w WorkloadIdentity) checkSPIFFE(cluster string) error {
	hasEndpoint := w.BundleEndpointPort != 0 || w.BundleEndpointSecret != ""
	if !w.Enabled && (hasEndpoint || w.TrustDomain+w.Granularity+w.DNSDomain != "") {
		return fmt.Errorf("%s, %s, %s and the bundle endpoint require %s",
			helmvalues.Name("trust-domain"), helmvalues.Name("svid-granularity"), helmvalues.Name("svid-dns-domain"),
			helmvalues.Setting("workload-identity", true))
	}
	if err := svid.CheckTrustDomain(w.TrustDomain); w.TrustDomain != "" && err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("trust-domain"), err)
	}
	if owner, reserved := svid.DefaultOwner(w.TrustDomain, meshName); reserved && owner != cluster {
		return fmt.Errorf("%s is reserved for cluster %s: choose another",
			helmvalues.Setting("trust-domain", w.TrustDomain), owner)
	}
	if err := svid.Granularity(w.Granularity).Check(); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("svid-granularity"), err)
	}
	for _, name := range [][2]string{
		{"svid-dns-domain", w.DNSDomain}, {"bundle-endpoint-secret", w.BundleEndpointSecret},
	} {
		if problems := validation.IsDNS1123Subdomain(name[1]); name[1] != "" && len(problems) > 0 {
			return fmt.Errorf("%s %q: %s", helmvalues.Name(name[0]), name[1], strings.Join(problems, "; "))
		}
	}
	if w.BundleEndpointSecret != "" && w.BundleEndpointPort == 0 {
		return fmt.Errorf("%s requires %s",
			helmvalues.Name("bundle-endpoint-secret"), helmvalues.Name("bundle-endpoint-port"))
	}
	return nil
}
