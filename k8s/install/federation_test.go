package install

import (
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func TestSPIFFEOptionsAreValidated(t *testing.T) {
	for want, w := range map[string]WorkloadIdentity{
		"require --workload-identity":     {TrustDomain: "corp"},
		"lower case":                      {Enabled: true, TrustDomain: "spiffe://corp"},
		"reserved for cluster other":      {Enabled: true, TrustDomain: "other.causeway"},
		"--svid-granularity":              {Enabled: true, Granularity: "node"},
		"--svid-dns-domain":               {Enabled: true, DNSDomain: "*.local"},
		"requires --bundle-endpoint-port": {Enabled: true, BundleEndpointSecret: "web"},
		"already in use":                  {Enabled: true, BundleEndpointPort: 7966},
	} {
		o := testOptions()
		o.WorkloadIdentity = w
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestControllerWatchesAllPodsOnlyForDNSNames(t *testing.T) {
	for _, domain := range []string{"", "cluster.local"} {
		o := testOptions()
		o.WorkloadIdentity = WorkloadIdentity{Enabled: true, TrustDomain: "corp", DNSDomain: domain}
		objects, err := Objects(o)
		if err != nil {
			t.Fatal(err)
		}
		text, err := yaml.Marshal(objects)
		if err != nil || !strings.Contains(string(text), "--trust-domain=corp") ||
			strings.Contains(string(text), "causeway-svid-dns-names") != (domain != "") {
			t.Errorf("with the DNS domain %q, the objects are wrong (%v):\n%s", domain, err, text)
		}
	}
}
