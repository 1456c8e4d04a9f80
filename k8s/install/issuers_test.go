package install

import (
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func TestIssuersGetOnlyTheirOwnAccess(t *testing.T) {
	for _, issuer := range []string{"", sample.VaultURL, sample.CertManagerURL} {
		o := sample.Minimal()
		o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, CAIssuer: issuer}
		objects, err := Objects(o)
		if err != nil {
			t.Fatal(err)
		}
		text, err := yaml.Marshal(objects)
		token := strings.Contains(string(text), "vault-token")
		role := strings.Contains(string(text), "certificaterequests")
		if err != nil || token != (issuer == sample.VaultURL) || role != (issuer == sample.CertManagerURL) {
			t.Errorf("%q: Vault's token %t, CertificateRequests %t, %v", issuer, token, role, err)
		}
	}
}
