package policies

import (
	"os"
	"testing"
)

func TestWarningAboutTheClusterLabel(t *testing.T) {
	example, err := os.ReadFile("../../../examples/shop/policy.yaml")
	if err != nil {
		t.Fatal(err)
	}
	from := func(peers string) string {
		return "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, spec: {ingress: [{from: [" + peers + "]}]}}"
	}
	web := func(operator string) string {
		return "{podSelector: {matchLabels: {app: web}, matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: " + operator + "}]}}"
	}

	for text, want := range map[string]bool{
		string(example):                                                   false,
		from(web("In, values: [east, west]")):                             true,
		from(web("Exists")):                                               true,
		from(web("In, values: [west]")):                                   false,
		from(web("NotIn, values: [west]")):                                false,
		from(web("Exists") + ", {podSelector: {}}"):                       false,
		from(web("Exists") + ", {podSelector: {matchLabels: {app: db}}}"): true,
	} {
		documents := parseDocuments(t, "east", text)
		for _, document := range documents {
			parsed := newEntry("east", document, true).parsed
			for _, primary := range []primaryCNI{noPrimary, otherPrimary, ciliumPrimary} {
				got := primary.clusterLabelWarnings(parsed, "east")
				if (len(got) > 0) != (want && primary == otherPrimary) {
					t.Errorf("plugin %d, %s: %q", primary, text, got)
				}
			}
		}
	}
}
