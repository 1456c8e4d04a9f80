package install

import (
	"cmp"
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/identity/spiffe/svid"
)

// oidcName names the Service at which the controller serves OIDC discovery.
const oidcName = "causeway-oidc"

// JWT configures JWT-SVIDs, which are issued whenever workload identity is enabled.
type JWT struct {
	// Issuer is the URL in the iss claim. It also enables OIDC discovery.
	Issuer string `json:"issuer,omitempty"`
	// TTL is a token's lifetime. Empty means five minutes.
	TTL string `json:"ttl,omitempty"`
	// Port is where the controller serves OIDC discovery on its nodes. Default 7975.
	Port uint16 `json:"port,omitempty"`
}

func (j JWT) check(enabled bool) error {
	if !enabled && j != (JWT{}) {
		return errors.New("--jwt-issuer, --jwt-ttl and --oidc-port require --workload-identity")
	}
	_, err := svid.JWTSettings{TTL: j.TTL, Issuer: j.Issuer}.Parse(svid.JWTFlags)
	return err
}

// port returns the port in effect, or 0.
func (j JWT) port() int {
	if j.Issuer == "" {
		return 0
	}
	return int(cmp.Or(j.Port, svid.OIDCPort))
}

func (j JWT) controllerArgs() (args []string) {
	if j.Issuer != "" {
		args = []string{"--jwt-issuer=" + j.Issuer, fmt.Sprint("--oidc-listen=:", j.port())}
	}
	if j.TTL != "" {
		args = append(args, "--jwt-ttl="+j.TTL)
	}
	return args
}

// oidcObjects lead to any ready replica. Port 0 gives none.
func (v scope) oidcObjects(port int) []runtime.Object {
	if port == 0 {
		return nil
	}
	return []runtime.Object{&corev1.Service{ObjectMeta: v.meta(oidcName, controllerComponent), Spec: corev1.ServiceSpec{
		Selector: selector(controllerComponent), IPFamilyPolicy: new(corev1.IPFamilyPolicyPreferDualStack),
		Ports: []corev1.ServicePort{
			{Name: "http", Port: 80, TargetPort: intstr.FromInt32(int32(port)), Protocol: corev1.ProtocolTCP},
		},
	}}}
}

const (
	jwtIssuerValue      = `(dig "workloadIdentity" "jwt" "issuer" "" .Values.AsMap)`
	oidcPortValue       = `dig "workloadIdentity" "jwt" "port" 0 .Values.AsMap | int | default 7975`
	oidcPortPlaceholder = 54375
)

// jwtArgs is [JWT.controllerArgs] as a template.
const jwtArgs = `{{ if ` + workloadIdentityEnabled + ` }}` +
	`{{ if ` + jwtIssuerValue + ` }} --jwt-issuer={{ ` + jwtIssuerValue + ` }}` +
	` --oidc-listen=:{{ ` + oidcPortValue + ` }}{{ end }}` +
	`{{ with dig "workloadIdentity" "jwt" "ttl" "" .Values.AsMap }} --jwt-ttl={{ nospace . }}{{ end }}{{ end }}`

func (v scope) oidcPart() chartPart {
	return chartPart{"and " + workloadIdentityEnabled + " " + jwtIssuerValue, v.oidcObjects(oidcPortPlaceholder)}
}

func oidcReplacement() replacement {
	return replacePart(fmt.Sprint(oidcPortPlaceholder), oidcPortValue)
}
