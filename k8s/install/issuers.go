package install

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/spiffe/svid"
	"causeway/identity/spiffe/upstream"
	"causeway/policy/inspection"
)

const (
	// certManagerRoleName names the Role and binding for CertificateRequests.
	certManagerRoleName = "causeway-cert-manager"
	vaultVolume         = "vault-token"
)

// InspectionCA selects the CA for TLS inspection. The zero value selects a
// generated root, and is not stored.
type InspectionCA struct {
	// Secret names a Secret in Causeway's namespace that holds the CA.
	Secret string `json:"secret,omitempty"`
	// Issuer is the URL of cert-manager's or Vault's CA, which signs an intermediate.
	Issuer string `json:"issuer,omitempty"`
}

func (o *Options) checkIssuers() error {
	w := o.WorkloadIdentity
	in := o.InspectionCA
	switch {
	case w.CAIssuer != "" && !w.Enabled:
		return errors.New("--workload-ca-issuer requires --workload-identity")
	case w.CAIssuer != "" && w.CASecret != "":
		return errors.New(`--workload-ca-issuer and --workload-ca-secret exclude each other: set one to ""`)
	case in != InspectionCA{} && !o.TLSInspection:
		return errors.New("--inspection-ca-issuer and --inspection-ca-secret require --tls-inspection")
	case in.Issuer != "" && in.Secret != "":
		return errors.New(`--inspection-ca-issuer and --inspection-ca-secret exclude each other: set one to ""`)
	case slices.Contains([]string{AuthorityName, WorkloadCAName, inspection.RootName}, in.Secret):
		return fmt.Errorf("--inspection-ca-secret %s: Causeway uses that Secret itself; choose another name", in.Secret)
	}
	if problems := validation.IsDNS1123Subdomain(in.Secret); in.Secret != "" && len(problems) > 0 {
		return fmt.Errorf("--inspection-ca-secret %q: %s", in.Secret, strings.Join(problems, "; "))
	}
	ttl, _ := svid.ParseTTL(w.TTL) // WorkloadIdentity.check reports its error.
	return errors.Join(
		checkIssuer("--workload-ca-issuer", w.CAIssuer, func(s *upstream.Spec) (upstream.Profile, error) {
			return s.WorkloadProfile("", ttl)
		}),
		checkIssuer("--inspection-ca-issuer", in.Issuer, func(s *upstream.Spec) (upstream.Profile, error) {
			return s.InspectionProfile("")
		}))
}

func checkIssuer(flag, text string, profile func(*upstream.Spec) (upstream.Profile, error)) error {
	if text == "" {
		return nil
	}
	spec, err := upstream.Parse(text)
	if err == nil {
		_, err = profile(spec)
		err = errors.Join(err, spec.CheckInstalled())
	}
	if err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	return nil
}

// usesIssuer reports whether a CA has an upstream of this kind.
func (o *Options) usesIssuer(scheme string) bool {
	return strings.HasPrefix(o.WorkloadIdentity.CAIssuer, scheme+":") ||
		strings.HasPrefix(o.InspectionCA.Issuer, scheme+":")
}

// issuerCondition is usesIssuer as a chart condition.
func issuerCondition(scheme string) string {
	return fmt.Sprintf(`(or (and %[2]s (hasPrefix "%[1]s:" (default "" (.Values.workloadIdentity).caIssuer))) `+
		`(and %[3]s (hasPrefix "%[1]s:" (default "" (.Values.inspectionCA).issuer))))`,
		scheme, workloadIdentityEnabled, tlsInspectionEnabled)
}

func (o *Options) issuerArgs() (args []string) {
	for _, arg := range [][2]string{
		{"--workload-ca-issuer=", o.WorkloadIdentity.CAIssuer},
		{"--inspection-ca-issuer=", o.InspectionCA.Issuer}, {"--inspection-ca-secret=", o.InspectionCA.Secret},
	} {
		if arg[1] != "" {
			args = append(args, arg[0]+arg[1])
		}
	}
	return args
}

// issuerTemplate is issuerArgs as a template.
const issuerTemplate = `{{ if ` + workloadIdentityEnabled + ` }}` +
	`{{ with .Values.workloadIdentity.caIssuer }} --workload-ca-issuer={{ nospace . }}{{ end }}{{ end }}` +
	`{{ if ` + tlsInspectionEnabled + ` }}` +
	`{{ with (.Values.inspectionCA).issuer }} --inspection-ca-issuer={{ nospace . }}{{ end }}` +
	`{{ with (.Values.inspectionCA).secret }} --inspection-ca-secret={{ nospace . }}{{ end }}{{ end }}`

// certManagerObjects let the controller ask for intermediates, but not approve
// its own requests. RBAC cannot restrict "create" to names.
func (v scope) certManagerObjects() []runtime.Object {
	requests := []string{"certificaterequests"}
	return v.grant(certManagerRoleName, ControllerName,
		rule("cert-manager.io", requests, "create"),
		named(rule("cert-manager.io", requests, "get", "delete"), WorkloadCAName, inspection.RootName))
}

// addVaultToken gives the controller a ServiceAccount token that only Vault accepts.
func addVaultToken(pod *corev1.PodSpec) {
	token := corev1.ServiceAccountTokenProjection{
		Audience: upstream.VaultAudience, ExpirationSeconds: new(int64(600)), Path: "token",
	}
	pod.Volumes = append(pod.Volumes, corev1.Volume{Name: vaultVolume,
		Projected: &corev1.ProjectedVolumeSource{Sources: []corev1.VolumeProjection{{ServiceAccountToken: &token}}}})
	c := &pod.Containers[0]
	c.VolumeMounts = append(c.VolumeMounts,
		corev1.VolumeMount{Name: vaultVolume, MountPath: upstream.VaultTokenDir, ReadOnly: true})
}

func issuerReplacements() (all []replacement) {
	for _, lines := range []string{
		`- name: ` + vaultVolume + `\n(?:.*\n){5} *path: token\n`,
		`- mountPath: ` + upstream.VaultTokenDir + `\n.*\n.*\n`,
	} {
		all = append(all, replacement{
			regexp.MustCompile(`(?m)^( *)` + lines),
			"$1{{- if " + issuerCondition(upstream.Vault) + " }}\n$0$1{{- end }}\n",
		})
	}
	return all
}
