package install

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/spiffe/svid"
	"causeway/k8s/install/internal/kube"
)

// WorkloadCAName names the Secret in which the controller keeps the workload CA.
const WorkloadCAName = "causeway-workload-ca"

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

func (w WorkloadIdentity) controllerArgs(cluster string) (args []string) {
	if !w.Enabled {
		return nil
	}
	args = append([]string{"--trust-domain=" + w.trustDomain(cluster)}, w.spiffeArgs()...)
	if w.TTL != "" {
		args = append(args, "--svid-ttl="+w.TTL)
	}
	if w.CASecret != "" {
		args = append(args, "--workload-ca-secret="+w.CASecret)
	}
	return args
}

// WorkloadIdentityObjects returns the workload CA's empty Secret and the
// controller's access to it.
func WorkloadIdentityObjects(namespace string) []runtime.Object {
	v := values{scope: scope{namespace}}
	return kube.WithKinds(append(v.workloadIdentityObjects(), v.federationObjects()...))
}

// workloadIdentityObjects include the Secret, because RBAC cannot restrict
// "create" to one name. The controller owns its data.
func (v values) workloadIdentityObjects() []runtime.Object {
	return append([]runtime.Object{&corev1.Secret{ObjectMeta: v.meta(WorkloadCAName, controllerComponent)}},
		v.grant(WorkloadCAName, ControllerName,
			named(rule("", []string{"secrets"}, "get", "patch"), WorkloadCAName),
			named(rule("", []string{"secrets"}, "get"), cmp.Or(v.workloadCASecret, WorkloadCAName)),
		)...)
}

const workloadIdentityEnabled = "(.Values.workloadIdentity).enabled"

// workloadIdentityArgs is [WorkloadIdentity.controllerArgs] as a template.
const workloadIdentityArgs = `{{ if ` + workloadIdentityEnabled + ` }}` +
	`{{ if and (eq .Values.mode "` + ModeChained + `") (eq (toString .Values.workloadIdentity.csiDriver) "none") }}` +
	`{{ fail "workloadIdentity.csiDriver none is not supported in chained mode" }}{{ end }}` +
	` --trust-domain=` + trustDomainTemplate + spiffeTemplate +
	`{{ with .Values.workloadIdentity.ttl }} --svid-ttl={{ nospace . }}{{ end }}` +
	`{{ with .Values.workloadIdentity.caSecret }} --workload-ca-secret={{ nospace . }}{{ end }}{{ end }}`
