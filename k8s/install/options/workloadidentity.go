package options

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/spiffe/svid"
	"causeway/internal/helmvalues"
	"causeway/internal/installopt"
	"causeway/k8s/install/internal/naming"
)

// WorkloadIdentity configures SVIDs for pods.
type WorkloadIdentity struct {
	// --workload-identity: give pods SPIFFE SVIDs; --workload-identity=false stops that and deletes the
	//   workload CA
	// +doc: Give pods SPIFFE SVIDs; workloadIdentity.enabled=false stops that and deletes the workload CA
	// +default: false
	// +agent: workloadIdentity.enabled
	// +resets: workloadIdentity
	Enabled bool `json:"enabled,omitempty"`

	// --csi-driver: `NAME` of the SVID volume's CSI driver, or none (default csi.spiffe.io)
	// +agent: workloadIdentity.csiDriver
	// +schema: optional(CSIDriverPattern)
	CSIDriver string `json:"csiDriver,omitempty"`

	// --kubelet-dir: the kubelet's root `DIR`, for the SVID volume (default /var/lib/kubelet)
	// +schema: optional(KubeletDirPattern)
	KubeletDir string `json:"kubeletDir,omitempty"`

	// --trust-domain: the cluster's SPIFFE trust `DOMAIN` (default CLUSTER.causeway)
	// +schema: optional(`[a-z0-9_-]+(\.[a-z0-9_-]+)*`)
	TrustDomain string `json:"trustDomain,omitempty"`

	// --svid-granularity: `LEVEL` at which pods share a SPIFFE ID: namespace, service-account (default) or pod
	// +controller
	// +schema: OneOf("", "namespace", "service-account", "pod")
	Granularity string `json:"granularity,omitempty"`

	// --svid-dns-domain: add the names of a pod's Services in this DNS `DOMAIN`, such as cluster.local, to its
	//   SVID
	// +controller
	// +schema: optional(secretPattern)
	DNSDomain string `json:"dnsDomain,omitempty"`

	// --bundle-endpoint-port: serve the SPIFFE bundle endpoint on this TCP `PORT` of the controller
	// +controller
	BundleEndpointPort uint16 `json:"bundleEndpointPort,omitempty"`

	// --bundle-endpoint-secret: `NAME` of a TLS Secret for the bundle endpoint, which selects the profile
	//   https_web
	// +controller
	// +schema: optional(secretPattern)
	BundleEndpointSecret string `json:"bundleEndpointSecret,omitempty"`

	// --svid-ttl: SVID lifetime, a `DURATION` from 10s to 24h (default 1h)
	// +controller
	// +schema: duration
	TTL string `json:"ttl,omitempty"`

	// --workload-ca-secret: `NAME` of a Secret in Causeway's namespace with the CA that signs SVIDs (default:
	//   a generated CA)
	// +doc: Secret in Causeway's namespace with the signing CA (tls.crt, tls.key, ca.crt). Default: generated
	// +controller
	// +schema: optional(secretPattern)
	CASecret string `json:"caSecret,omitempty"`

	// --workload-ca-issuer: `URL` of the CA that signs a short-lived workload CA: cert-manager:KIND/NAME or
	//   vault://HOST:PORT/MOUNT?OPTIONS
	CAIssuer string `json:"caIssuer,omitempty"`

	// +doc: JWT-SVIDs; see docs/use/workload-identity.md#jwt-svids
	JWT JWT `json:"jwt,omitzero"`
}

// meshName is the agents' default, which an installation does not change.
const meshName = "causeway"

func (w WorkloadIdentity) check(mode string) error {
	if err := w.checkVolume(mode); err != nil {
		return err
	}
	if err := w.JWT.check(w.Enabled); err != nil {
		return err
	}
	if !w.Enabled && w != (WorkloadIdentity{}) {
		return fmt.Errorf("%s and %s require %s",
			helmvalues.Name("svid-ttl"), helmvalues.Name("workload-ca-secret"),
			helmvalues.Setting("workload-identity", true))
	}
	if _, err := svid.ParseTTL(w.TTL); err != nil {
		return fmt.Errorf("%s: %w", helmvalues.Name("svid-ttl"), err)
	}
	if w.CASecret == naming.WorkloadCA || w.CASecret == naming.Authority {
		return fmt.Errorf("%s: Causeway uses that Secret itself; choose another name",
			helmvalues.Setting("workload-ca-secret", w.CASecret))
	}
	if problems := validation.IsDNS1123Subdomain(w.CASecret); w.CASecret != "" && len(problems) > 0 {
		return fmt.Errorf("%s %q: %s",
			helmvalues.Name("workload-ca-secret"), w.CASecret, strings.Join(problems, "; "))
	}
	return nil
}

// DriverName returns the name of the volume's driver, or "" if there is none.
func (w WorkloadIdentity) DriverName() string {
	if !w.Enabled || w.CSIDriver == svid.NoCSIDriver {
		return ""
	}
	return cmp.Or(w.CSIDriver, svid.DefaultCSIDriver)
}

func (w WorkloadIdentity) checkVolume(mode string) error {
	valid := func(pattern, value string) bool { return regexp.MustCompile(`^(` + pattern + `)?$`).MatchString(value) }
	switch {
	case !w.Enabled && (w.CSIDriver != "" || w.KubeletDir != ""):
		return fmt.Errorf("%s and %s require %s",
			helmvalues.Name("csi-driver"), helmvalues.Name("kubelet-dir"),
			helmvalues.Setting("workload-identity", true))
	case !valid(installopt.CSIDriverPattern, w.CSIDriver):
		return fmt.Errorf("%s %q: want a lower-case DNS name of at most 63 characters, or none",
			helmvalues.Name("csi-driver"), w.CSIDriver)
	case !valid(installopt.KubeletDirPattern, w.KubeletDir):
		return fmt.Errorf("%s %q: want an absolute path without a final slash",
			helmvalues.Name("kubelet-dir"), w.KubeletDir)
	case w.CSIDriver == svid.NoCSIDriver && mode == ModeChained:
		return fmt.Errorf("%s is not supported with %s, where pods need the volume",
			helmvalues.Setting("csi-driver", "none"), helmvalues.Setting("mode", "chained"))
	}
	return nil
}
