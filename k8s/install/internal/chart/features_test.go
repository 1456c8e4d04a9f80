package chart_test

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func TestControllerWatchesAllPodsOnlyForDNSNames(t *testing.T) {
	for _, domain := range []string{"", "cluster.local"} {
		o := sample.Minimal()
		o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, TrustDomain: "corp", DNSDomain: domain}
		objects, err := chart.Objects(o)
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

// The previous release's CLI rejects stored options that it does not know.
func TestUnusedGatewayIsNotStored(t *testing.T) {
	o := sample.Minimal()
	o.AddressPool = []string{}
	objects, err := chart.Objects(o)
	if err != nil {
		t.Fatal(err)
	}
	stored := objects[1].(*corev1.ConfigMap).Data[options.StoredKey]
	if stored == "" || strings.Contains(stored, "gateway") || strings.Contains(stored, "addressPool") {
		t.Errorf("stored options:\n%s", stored)
	}
}

func TestIssuersGetOnlyTheirOwnAccess(t *testing.T) {
	for _, issuer := range []string{"", sample.VaultURL, sample.CertManagerURL} {
		o := sample.Minimal()
		o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, CAIssuer: issuer}
		objects, err := chart.Objects(o)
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

func TestUnusedWorkloadIdentityLeavesNoTrace(t *testing.T) {
	objects, err := chart.Objects(sample.Minimal())
	if err != nil {
		t.Fatal(err)
	}
	text, err := yaml.Marshal(objects)
	for _, word := range []string{"workloadIdentity", "nodeAPI", "causeway-node-api", "node-api-token", naming.WorkloadCA} {
		if err != nil || strings.Contains(string(text), word) {
			t.Errorf("the objects mention %s (%v)", word, err)
		}
	}
}
