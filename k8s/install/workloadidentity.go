package install

import (
	"errors"
	"fmt"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/spiffe/svid"
)

// meshName is the agents' default, which an installation does not change.
const meshName = "causeway"

// WorkloadIdentity configures SVIDs for pods. The zero value disables them and
// is not stored.
type WorkloadIdentity struct {
	Enabled bool `json:"enabled,omitempty"`
	// TrustDomain defaults to CLUSTER.causeway.
	TrustDomain string `json:"trustDomain,omitempty"`
	// Granularity is namespace, service-account or pod. Empty means service-account.
	Granularity string `json:"granularity,omitempty"`
	// DNSDomain, such as cluster.local, adds the names of a pod's Services to its SVID.
	DNSDomain string `json:"dnsDomain,omitempty"`
	// BundleEndpointPort enables the controller's SPIFFE bundle endpoint.
	BundleEndpointPort uint16 `json:"bundleEndpointPort,omitempty"`
	// BundleEndpointSecret names a TLS Secret, and selects the profile https_web.
	BundleEndpointSecret string `json:"bundleEndpointSecret,omitempty"`
	// TTL is an SVID's lifetime, such as 30m. Empty means one hour.
	TTL string `json:"ttl,omitempty"`
	// CASecret names a Secret in Causeway's namespace that holds the signing CA.
	// If it is empty, the controller generates one.
	CASecret string `json:"caSecret,omitempty"`
	// CAIssuer, instead of CASecret, is the URL of cert-manager's or Vault's CA,
	// which signs an intermediate.
	CAIssuer string `json:"caIssuer,omitempty"`
	JWT      JWT    `json:"jwt,omitzero"`
	// CSIDriver names the volume's driver, or is "none". Empty means csi.spiffe.io.
	CSIDriver string `json:"csiDriver,omitempty"`
	// KubeletDir is the kubelet's root directory. Empty means /var/lib/kubelet.
	KubeletDir string `json:"kubeletDir,omitempty"`
}

func (w WorkloadIdentity) check(mode string) error {
	if err := w.checkVolume(mode); err != nil {
		return err
	}
	if err := w.JWT.check(w.Enabled); err != nil {
		return err
	}
	if !w.Enabled && w != (WorkloadIdentity{}) {
		return errors.New("--svid-ttl and --workload-ca-secret require --workload-identity")
	}
	if _, err := svid.ParseTTL(w.TTL); err != nil {
		return fmt.Errorf("--svid-ttl: %w", err)
	}
	if w.CASecret == WorkloadCAName || w.CASecret == AuthorityName {
		return fmt.Errorf("--workload-ca-secret %s: Causeway uses that Secret itself; choose another name", w.CASecret)
	}
	if problems := validation.IsDNS1123Subdomain(w.CASecret); w.CASecret != "" && len(problems) > 0 {
		return fmt.Errorf("--workload-ca-secret %q: %s", w.CASecret, strings.Join(problems, "; "))
	}
	return nil
}
