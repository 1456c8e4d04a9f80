package install

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/spiffe/svid"
	"causeway/k8s/nodeauth"
)

const dnsNamesRoleName = "causeway-svid-dns-names"

func (w WorkloadIdentity) trustDomain(cluster string) string {
	return cmp.Or(w.TrustDomain, svid.TrustDomain(cluster, meshName))
}

// checkSPIFFE checks the identity settings and the bundle endpoint.
func (w WorkloadIdentity) checkSPIFFE(cluster string) error {
	if !w.Enabled && (w.TrustDomain != "" || len(w.spiffeArgs()) > 0) {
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

func (w WorkloadIdentity) spiffeArgs() (args []string) {
	if w.Granularity != "" {
		args = append(args, "--svid-granularity="+w.Granularity)
	}
	if w.DNSDomain != "" {
		args = append(args, "--svid-dns-domain="+w.DNSDomain)
	}
	if w.BundleEndpointPort != 0 {
		args = append(args, fmt.Sprint("--bundle-endpoint-port=", w.BundleEndpointPort))
	}
	if w.BundleEndpointSecret != "" {
		args = append(args, "--bundle-endpoint-secret="+w.BundleEndpointSecret)
	}
	return args
}

// spiffeTemplate is [WorkloadIdentity.spiffeArgs] as a template.
const spiffeTemplate = `{{ with .Values.workloadIdentity.granularity }} --svid-granularity={{ . }}{{ end }}` +
	`{{ with .Values.workloadIdentity.dnsDomain }} --svid-dns-domain={{ nospace . }}{{ end }}` +
	`{{ with .Values.workloadIdentity.bundleEndpointPort }} --bundle-endpoint-port={{ . }}{{ end }}` +
	`{{ with .Values.workloadIdentity.bundleEndpointSecret }} --bundle-endpoint-secret={{ nospace . }}` +
	`{{ if not $.Values.workloadIdentity.bundleEndpointPort }}` +
	`{{ fail "workloadIdentity.bundleEndpointSecret requires bundleEndpointPort" }}{{ end }}{{ end }}`

// trustDomainTemplate is [WorkloadIdentity.trustDomain] as a template.
const trustDomainTemplate = `{{ $usual := print (nospace .Values.clusterName) ".` + meshName + `" }}` +
	`{{ $domain := default $usual .Values.workloadIdentity.trustDomain }}` +
	`{{ if and (ne $domain $usual) (regexMatch "^[^.]+[.]` + meshName + `$" $domain) }}` +
	`{{ fail "workloadIdentity.trustDomain is reserved for another cluster" }}{{ end }}{{ nospace $domain }}`

// federationObjects include the controller's ConfigMap, whose data it owns, but
// not the administrator's.
func (v scope) federationObjects() []runtime.Object {
	return append([]runtime.Object{&corev1.ConfigMap{ObjectMeta: v.meta(nodeauth.TrustBundleName, controllerComponent)}},
		v.grant(nodeauth.TrustBundleName, ControllerName,
			named(rule("", []string{"configmaps"}, "get", "patch"), nodeauth.TrustBundleName),
			named(rule("", []string{"configmaps"}, "get"), nodeauth.FederationName),
		)...)
}

const dnsNamesEnabled = "and " + workloadIdentityEnabled + " (.Values.workloadIdentity).dnsDomain"

// dnsNamesObjects let the controller see pods' labels and ServiceExports. It watches
// Services anyway.
func (v scope) dnsNamesObjects() []runtime.Object {
	return []runtime.Object{
		v.controllerClusterRole(dnsNamesRoleName, []rbacv1.PolicyRule{
			rule("", []string{"pods"}, "list", "watch"),
			rule("", []string{"services"}, "get"),
			rule("multicluster.x-k8s.io", []string{"serviceexports"}, "get", "list", "watch"),
			named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "watch"),
				"serviceexports.multicluster.x-k8s.io"),
		}),
		v.controllerClusterRoleBinding(dnsNamesRoleName),
	}
}
