package policies

import (
	"strings"
	"testing"
)

func TestLabelsThatOtherClustersDoNotTell(t *testing.T) {
	for labels, warned := range map[string]bool{
		"job-name: nightly": false,
		"job-name: nightly, io.cilium.k8s.policy.cluster: east": false,
		"job-name: nightly, io.cilium.k8s.policy.cluster: west": true,
		"app: nightly, io.cilium.k8s.policy.cluster: west":      false,
	} {
		documents := parseDocuments(t, "east",
			`{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: jobs},
  spec: {ingress: [{from: [{podSelector: {matchLabels: {`+labels+`}}}]}]}}`)
		said := strings.Join(warnings(newEntry("east", documents[0], true).parsed, "east", ""), "")
		if strings.Contains(said, "other clusters by job-name") != warned || (!warned && said != "") {
			t.Errorf("%s: it says %q", labels, said)
		}
	}
}

func TestWarningAboutUnknownClusters(t *testing.T) {
	for spec, want := range map[string]string{
		"podSelector: {matchLabels: {io.cilium.k8s.policy.cluster: default}}":                     "default",
		"podSelector: {matchLabels: {io.cilium.k8s.policy.cluster: east, app: a}}":                "",
		"ingress: [{from: [{podSelector: {matchLabels: {io.cilium.k8s.policy.cluster: wset}}}]}]": "wset",
	} {
		documents := parseDocuments(t, "east",
			"{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, spec: {"+spec+"}}")
		known := func(name string) bool { return name == "east" }
		if got := unknownCluster(newEntry("east", documents[0], true).parsed, known); got != want {
			t.Errorf("%s: got %q, want %q", spec, got, want)
		}
	}
}
