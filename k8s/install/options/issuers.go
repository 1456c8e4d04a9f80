package options

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/spiffe/svid"
	"causeway/identity/spiffe/upstream"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/naming"
	"causeway/policy/inspection"
)

// TLSInspection lets the controller give nodes the Secrets and CAs that their pods' policies need.
type TLSInspection struct {
	// --tls-inspection: let network policies use Secrets and inspect TLS; --tls-inspection=false stops that
	//   and deletes the root CA
	// +doc: Let network policies use Secrets and inspect TLS; tlsInspection.enabled=false stops that and
	//   deletes the root CA
	// +default: false
	// +stored: tlsInspection
	// +resets: inspectionCA
	Enabled bool `json:"enabled,omitempty"`
}

// InspectionCA selects the CA for TLS inspection. The zero value selects a generated root.
type InspectionCA struct {
	// --inspection-ca-issuer: `URL` of the CA that signs a short-lived CA for TLS inspection, as for
	//   --workload-ca-issuer
	// +doc: URL of the CA that signs a short-lived CA for TLS inspection, as for workloadIdentity.caIssuer
	Issuer string `json:"issuer,omitempty"`

	// --inspection-ca-secret: `NAME` of a Secret in Causeway's namespace with the CA for TLS inspection
	//   (default: a generated root)
	// +doc: Secret in Causeway's namespace with the CA (tls.crt, tls.key, ca.crt). Default: a generated root
	// +schema: optional(secretPattern)
	Secret string `json:"secret,omitempty"`
}

func (o *Options) checkIssuers() error {
	w := o.WorkloadIdentity
	in := o.InspectionCA
	switch {
	case w.CAIssuer != "" && !w.Enabled:
		return fmt.Errorf("%s requires %s",
			helmvalues.Name("workload-ca-issuer"), helmvalues.Setting("workload-identity", true))
	case w.CAIssuer != "" && w.CASecret != "":
		return fmt.Errorf(`%s and %s exclude each other: set one to ""`,
			helmvalues.Name("workload-ca-issuer"), helmvalues.Name("workload-ca-secret"))
	case in != InspectionCA{} && !o.TLSInspection.Enabled:
		return fmt.Errorf("%s and %s require %s",
			helmvalues.Name("inspection-ca-issuer"), helmvalues.Name("inspection-ca-secret"),
			helmvalues.Setting("tls-inspection", true))
	case in.Issuer != "" && in.Secret != "":
		return fmt.Errorf(`%s and %s exclude each other: set one to ""`,
			helmvalues.Name("inspection-ca-issuer"), helmvalues.Name("inspection-ca-secret"))
	case slices.Contains([]string{naming.Authority, naming.WorkloadCA, inspection.RootName}, in.Secret):
		return fmt.Errorf("%s: Causeway uses that Secret itself; choose another name",
			helmvalues.Setting("inspection-ca-secret", in.Secret))
	}
	if problems := validation.IsDNS1123Subdomain(in.Secret); in.Secret != "" && len(problems) > 0 {
		return fmt.Errorf("%s %q: %s",
			helmvalues.Name("inspection-ca-secret"), in.Secret, strings.Join(problems, "; "))
	}
	ttl, _ := svid.ParseTTL(w.TTL) // WorkloadIdentity.check reports its error.
	return errors.Join(
		checkIssuer("workload-ca-issuer", w.CAIssuer, func(s *upstream.Spec) (upstream.Profile, error) {
			return s.WorkloadProfile("", ttl)
		}),
		checkIssuer("inspection-ca-issuer", in.Issuer, func(s *upstream.Spec) (upstream.Profile, error) {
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
		return fmt.Errorf("%s: %w", helmvalues.Name(flag), err)
	}
	return nil
}
