package install

import (
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

const testVaultURL, testCertManagerURL = "vault://vault.example:8200/pki?role=a&secret=vault", "cert-manager:Issuer/a"

func TestIssuerOptionsAreValidated(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"requires --workload-identity": func(o *Options) { o.WorkloadIdentity.Enabled = false },
		"exclude each other":           func(o *Options) { o.WorkloadIdentity.CASecret = "corporate" },
		"three times the SVID":         func(o *Options) { o.WorkloadIdentity.CAIssuer += "?lifetime=2h" },
		"option dir":                   func(o *Options) { o.WorkloadIdentity.CAIssuer += "?dir=/etc" },
		"require --tls-inspection":     func(o *Options) { o.InspectionCA.Issuer = testVaultURL },
		"--inspection-ca-issuer: want": func(o *Options) {
			o.TLSInspection.Enabled = true
			o.InspectionCA.Issuer = "vault"
		},
		"uses that Secret itself": func(o *Options) {
			o.TLSInspection.Enabled = true
			o.InspectionCA.Secret = AuthorityName
		},
	} {
		o := testOptions()
		o.WorkloadIdentity = WorkloadIdentity{Enabled: true, CAIssuer: testCertManagerURL}
		change(&o)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestIssuersGetOnlyTheirOwnAccess(t *testing.T) {
	for _, issuer := range []string{"", testVaultURL, testCertManagerURL} {
		o := testOptions()
		o.WorkloadIdentity = WorkloadIdentity{Enabled: true, CAIssuer: issuer}
		objects, err := Objects(o)
		if err != nil {
			t.Fatal(err)
		}
		text, err := yaml.Marshal(objects)
		token := strings.Contains(string(text), "vault-token")
		role := strings.Contains(string(text), "certificaterequests")
		if err != nil || token != (issuer == testVaultURL) || role != (issuer == testCertManagerURL) {
			t.Errorf("%q: Vault's token %t, CertificateRequests %t, %v", issuer, token, role, err)
		}
	}
}
