package install

import (
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func TestControllerWatchesAllPodsOnlyForDNSNames(t *testing.T) {
	for _, domain := range []string{"", "cluster.local"} {
		o := sample.Minimal()
		o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, TrustDomain: "corp", DNSDomain: domain}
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
