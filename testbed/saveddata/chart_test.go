package saveddata

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/diff"
)

const chartDir = "../../deploy/helm/causeway"

// intendedChanges lists how the chart differs from the last release's. Each edits the
// saved YAML, and must match in at least one example. Empty the list when the next
// release is saved.
var intendedChanges = []struct{ why, old, now string }{
	{why: "a node's cluster is node_cluster", old: "max by (cluster)", now: "max by (node_cluster)"},
	{why: "so it is in a summary", old: "agents in cluster {{ $labels.cluster", now: "agents in cluster {{ $labels.node_cluster"},
	{
		why: "and for unreachable nodes",
		old: "live nodes of cluster\n          {{ $labels.cluster", now: "live nodes of cluster\n          {{ $labels.node_cluster",
	},
	{why: "an etcd's cluster is store_cluster", old: "etcd of cluster {{ $labels.cluster", now: "etcd of cluster {{ $labels.store_cluster"},
	{why: "a peer is peer_cluster", old: "$labels.cluster", now: "$labels.peer_cluster"},
	{why: "sums keep the external label cluster", old: "sum by (", now: "sum by (cluster, "},
	{why: "maxima keep it too", old: "max by (", now: "max by (cluster, "},
	{why: "and so does a count", old: "count(causeway_", now: "count by (cluster) (causeway_"},
	{
		why: "the agent judges the expiry of gateways' certificates",
		old: `expr: causeway_certificate_expiry_timestamp_seconds{certificate!="peering"}
        - time() < 7 * 24 * 3600`,
		now: `expr: (causeway_certificate_expiry_timestamp_seconds{certificate!="peering"} - time() < 7 * 24 * 3600
        unless causeway_certificate_expiring)
        or (causeway_certificate_expiry_timestamp_seconds - time() and causeway_certificate_expiring == 1)`,
	},
	{
		why: "another command lists those certificates",
		old: "to see why renewal failed", now: "to see why renewal failed or, for a gateway's certificate, clustermesh gateway list",
	},
	{why: "the value masqueradePeers is gone", old: `"masqueradePeers":true,`},
	{why: "agents have no setting masqueradePods", old: "\n    peering:\n      masqueradePods: true"},
	{
		why: "a Peering's import defaults to its export",
		old: `The default is all, and
                  [] means none.
                items:
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$`,
		now: `The default is spec.export.
                  [] means none, and ["*"] all.
                items:
                  maxLength: 63
                  pattern: ^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$`,
	},
	{
		why: "introduced Peerings may import all namespaces",
		old: `spec.import of the introduced Peerings. The default
                      is that of this one.
                    items:
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$`,
		now: `spec.import of the introduced Peerings. The default
                      is that of this one.
                    items:
                      maxLength: 63
                      pattern: ^(\*|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$`,
	},
	{
		why: "a Peering keeps the misspelled fields of acceptIntroductions",
		old: "\n              allowNodeAddressChange:\n",
		now: "\n                x-kubernetes-preserve-unknown-fields: true\n              allowNodeAddressChange:\n",
	},
	{
		why: "a Peering keeps the misspelled fields of its spec",
		old: "\n          spec:\n            anyOf:\n",
		now: "\n          spec:\n            x-kubernetes-preserve-unknown-fields: true\n            anyOf:\n",
	},
	{
		why: "agents read CiliumNodeConfigs, and the setup Job does not",
		old: "- apiGroups:\n  - cilium.io\n  resources:\n  - ciliumnodeconfigs\n  verbs:\n  - list\n",
	},
	{
		why: "agents watch the primary CNI plugin's policies",
		old: `
- apiGroups:
  - crd.projectcalico.org
  resources:
  - globalnetworkpolicies
  verbs:
  - list
- apiGroups:
  - crd.projectcalico.org
  resources:
  - networkpolicies
  verbs:
  - list
- apiGroups:
  - vpcresources.k8s.aws
  resources:
  - securitygrouppolicies
  verbs:
  - list
- apiGroups:
  - crd.antrea.io
  resources:
  - clusternetworkpolicies
  verbs:
  - list
- apiGroups:
  - crd.antrea.io
  resources:
  - networkpolicies
  verbs:
  - list
`,
		now: `
- {apiGroups: [crd.projectcalico.org], resources: [globalnetworkpolicies], verbs: [list, watch]}
- {apiGroups: [crd.projectcalico.org], resources: [networkpolicies], verbs: [list, watch]}
- {apiGroups: [vpcresources.k8s.aws], resources: [securitygrouppolicies], verbs: [list, watch]}
- {apiGroups: [crd.antrea.io], resources: [clusternetworkpolicies], verbs: [list, watch]}
- {apiGroups: [crd.antrea.io], resources: [networkpolicies], verbs: [list, watch]}
- {apiGroups: [projectcalico.org], resources: [globalnetworkpolicies], verbs: [list, watch]}
- {apiGroups: [projectcalico.org], resources: [networkpolicies], verbs: [list, watch]}
- {apiGroups: [networking.k8s.aws], resources: [clusternetworkpolicies], verbs: [list, watch]}
- {apiGroups: [networking.k8s.aws], resources: [applicationnetworkpolicies], verbs: [list, watch]}
- {apiGroups: [networking.gke.io], resources: [fqdnnetworkpolicies], verbs: [list, watch]}
- {apiGroups: [policy.networking.k8s.io], resources: [adminnetworkpolicies], verbs: [list, watch]}
- {apiGroups: [policy.networking.k8s.io], resources: [baselineadminnetworkpolicies], verbs: [list, watch]}
- apiGroups: [apiextensions.k8s.io]
  resourceNames:
  - globalnetworkpolicies.crd.projectcalico.org
  - networkpolicies.crd.projectcalico.org
  - securitygrouppolicies.vpcresources.k8s.aws
  - clusternetworkpolicies.crd.antrea.io
  - networkpolicies.crd.antrea.io
  - globalnetworkpolicies.projectcalico.org
  - networkpolicies.projectcalico.org
  - clusternetworkpolicies.networking.k8s.aws
  - applicationnetworkpolicies.networking.k8s.aws
  - fqdnnetworkpolicies.networking.gke.io
  - adminnetworkpolicies.policy.networking.k8s.io
  - baselineadminnetworkpolicies.policy.networking.k8s.io
  resources: [customresourcedefinitions]
  verbs: [get, watch]
`,
	},
	{
		why: "the setup Job no longer warns about the primary CNI plugin's policies",
		old: `
- apiGroups:
  - crd.projectcalico.org
  resources:
  - globalnetworkpolicies
  - networkpolicies
  verbs:
  - list
- apiGroups:
  - acn.azure.com
  resources:
  - nodenetworkconfigs
  verbs:
  - list
- apiGroups:
  - vpcresources.k8s.aws
  resources:
  - securitygrouppolicies
  verbs:
  - list
`,
		now: `
- apiGroups:
  - acn.azure.com
  resources:
  - nodenetworkconfigs
  verbs:
  - list
`,
	},
	{
		why: "the setup Job no longer looks for unknown fields in Gateway API objects",
		old: `
  - gatewayclasses
  - gateways
  - listenersets
  - httproutes
  - grpcroutes
  - tlsroutes
  - tcproutes
  - udproutes
  - backendtlspolicies
  - referencegrants
  verbs:
  - list
-`,
		now: `
  - httproutes
  - grpcroutes
  verbs:
  - list
-`,
	},
	{
		why: "the setup Job no longer reads ClusterRoles",
		old: "\n  - clusterroles\n  verbs:\n  - get\n  - bind\n",
		now: "\n  - clusterroles\n  verbs:\n  - bind\n",
	},
	{
		why: "the setup Job no longer reads options from the agents' configuration",
		old: `
- apiGroups:
  - ""
  resourceNames:
  - causeway-agent
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - apps`,
		now: `
- apiGroups:
  - apps`,
	},
	{
		why: "the setup Job no longer patches etcd's pods",
		old: `
- apiGroups:
  - ""
  resourceNames:
  - causeway-etcd-0
  - causeway-etcd-1
  - causeway-etcd-2
  - causeway-etcd-3
  - causeway-etcd-4
  resources:
  - pods
  verbs:
  - patch
-`,
		now: "\n-",
	},
	{
		why: "a RoutePolicy lists the direct clients of its pods",
		old: "\n              directResponse:",
		now: `
              directClients:
                description: The pods that may connect to the pods behind an authenticated
                  Service port without authentication, as a scraper does. Each item
                  selects pods as in a NetworkPolicy.
                items:
                  minProperties: 1
                  properties:
                    namespaceSelector:
                      description: A label selector for the pods' namespaces.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    podSelector:
                      description: A label selector. Without namespaceSelector, it
                        selects in the policy's namespace.
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                maxItems: 16
                type: array
              directResponse:`,
	},
	{why: "any audience must be asked for", old: "one. By default, any is accepted.", now: `one. The value "*" accepts any.`},
	{
		why: "a JWT provider needs audiences",
		old: "- issuer\n                      - jwks",
		now: "- issuer\n                      - audiences\n                      - jwks",
	},
}

// addedObjects has the names of the objects that the last release's chart lacks.
var addedObjects = []string{"causeway-controller-taint", "causeway-setup-policies"}

var chartVersion = regexp.MustCompile(`(?m)^version: (.*)$`)

// An upgrade with the same values must change only what is meant to change.
func TestChartRendersTheSavedObjects(t *testing.T) {
	r := readRelease(t, latestVersion(t))
	description, err := os.ReadFile(filepath.Join(chartDir, "Chart.yaml"))
	check(t, err)
	savedVersion := regexp.MustCompile(regexp.QuoteMeta(r.version) + `(-dev)?`)
	version := chartVersion.FindSubmatch(description)[1]
	if !r.has("chart/*.values") {
		t.Fatalf("the chart of %s is not saved", r.version)
	}

	matched := map[string]bool{}
	for file, values := range r.files {
		example, isValues := strings.CutSuffix(file, ".values")
		if !isValues || !strings.HasPrefix(file, "chart/") {
			continue
		}

		saved := savedVersion.ReplaceAll(r.files[example+".yaml"], version)
		for _, change := range intendedChanges {
			matched[change.why] = matched[change.why] || bytes.Contains(saved, []byte(change.old))
			saved = bytes.ReplaceAll(saved, []byte(change.old), []byte(change.now))
		}
		t.Run(filepath.Base(example), func(t *testing.T) { wantObjects(t, values, saved) })
	}

	for _, change := range intendedChanges {
		if !matched[change.why] {
			t.Errorf("the change %q matches nothing: remove it", change.why)
		}
	}
}

// digest matches the hashes of the agents' configuration and of the values, which are compared themselves.
var digest = regexp.MustCompile(`(causeway.io/config: |VALUES_HASH\s+value: |name: causeway-setup-)"?[0-9a-f]{8,}"?`)

func withoutDigests(t *testing.T, text []byte) Objects {
	objects, err := ParseObjects(digest.ReplaceAll(text, []byte("${1}digest")))
	check(t, err)
	return objects
}

func wantObjects(t *testing.T, values, saved []byte) {
	want := withoutDigests(t, saved)
	rendered, err := RenderChart(chartDir, values)
	check(t, err)
	text, err := rendered.YAML()
	check(t, err)
	got := withoutDigests(t, text)

	for _, added := range addedObjects {
		for name := range got {
			if strings.HasSuffix(name, added) {
				delete(got, name)
			}
		}
	}

	compareRoles(t, want, got)

	// The CRDs are saved with only one example.
	hasCRDs := slices.ContainsFunc(slices.Collect(maps.Keys(want)), func(name string) bool { return IsCRD(name, want[name]) })
	if !hasCRDs {
		maps.DeleteFunc(got, IsCRD)
	}
	if !reflect.DeepEqual(want, got) {
		t.Errorf("the objects differ (-saved +now); if that is intended, add it to intendedChanges:\n%s",
			diff.Diff(want, got))
	}
}
