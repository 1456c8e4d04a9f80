package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"helm.sh/helm/v4/pkg/chart/common"
	chartutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	releaseutil "helm.sh/helm/v4/pkg/release/v1/util"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// helmTemplate renders the chart as "helm template" does, with the hooks last.
func helmTemplate(t *testing.T, valuesYAML string) (manifest string) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	chart, err := loader.Load("../../deploy/helm/causeway")
	check(err)
	given, err := common.ReadValues([]byte(valuesYAML))
	check(err)
	capabilities := common.DefaultCapabilities.Copy()
	capabilities.KubeVersion.Version = "v1.34.0"
	values, err := chartutil.ToRenderValues(chart, given, common.ReleaseOptions{Name: "causeway", Namespace: "causeway-system"}, capabilities)
	check(err)
	files, err := engine.Render(chart, values)
	check(err)
	delete(files, "causeway/templates/NOTES.txt")
	hooks, objects, err := releaseutil.SortManifests(files, nil, releaseutil.InstallOrder)
	check(err)
	for _, o := range objects {
		manifest += "---\n" + o.Content + "\n"
	}
	for _, h := range hooks {
		manifest += "---\n" + h.Manifest + "\n"
	}
	return manifest
}

// gitopsValues moves every port but the mesh-wide ones in west.
var gitopsValues = map[string]string{
	"east": "controller: {resources: {limits: {memory: 1Gi}}, tolerations: [{key: dedicated, operator: Exists}]}",
	"west": "ports: {wireguard: [51881, 51882], gossip: 8956, peering: 8958, etcdClient: 8961, etcdPeer: 8962, etcdHealth: 8963, nodeAPI: 8966, holder: 8968, healthz: 8256}",
}

// Two clusters go from bare to connected as docs/use/install.md#gitops describes, with
// rendered manifests and kubectl apply only.
func TestKubernetesGitOps(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := bareBed(t, 2, testbed.NetworkCNI)
	clusters := []string{"east", "west"}
	charts := map[string]string{}
	dir := t.TempDir()
	peerOf := map[string]string{"east": "west", "west": "east"}
	nodeIP := func(name string) string {
		return k.kubectl("--context", name, "get", "node", "node2", "-o", "jsonpath={.status.addresses[0].address}")
	}
	k.must("connect", "--context", "east", "--to", "west", "--dry-run", "--output-dir", dir, "--to-endpoints", nodeIP("west")+":8958")
	peering := func(name string) string { return filepath.Join(dir, name, "peering-"+peerOf[name]+".yaml") }
	apply := func(name, manifest string, flags ...string) {
		t.Helper()
		if _, err := k.try(manifest, append([]string{"--context", name, "apply", "-f", "-"}, flags...)...); err != nil {
			t.Fatal(err)
		}
	}
	await := func(name, want string) {
		t.Helper()
		k.eventually(name+"'s Peering is "+want, func() string {
			if out := k.kubectl("--context", name, "get", "peerings", "-o", "wide", "--no-headers"); strings.Join(strings.Fields(out)[1:3], " ") != want {
				return out
			}
			return ""
		})
		t.Logf("%s:\n%s", name, k.kubectl("--context", name, "get", "peerings", "-o", "wide"))
	}
	began := time.Now()
	for _, name := range clusters {
		server := k.kubectl("--context", name, "get", "endpointslices", "kubernetes", "-o", "jsonpath={.endpoints[0].addresses[0]}")
		charts[name] = helmTemplate(t, fmt.Sprintf(`
createNamespace: true
clusterName: %s
podCIDRs: [10.1.0.0/16, "fd00:10:1::/48"]
serviceCIDRs: %s
apiServer: {host: %q}
etcd: {members: 1, nodes: [node1]}
%s`, name, k.kubectl("--context", name, "get", "servicecidr", "kubernetes", "-o", "jsonpath={.spec.cidrs}"), server, gitopsValues[name]))
		apply(name, charts[name])
	}
	k.kubectl("--context", "east", "apply", "-f", peering("east"))
	for _, name := range clusters {
		k.kubectl("--context", name, "-n", "causeway-system", "rollout", "status", "daemonset/causeway-agent", "--timeout=5m")
	}
	await("east", "False WaitingForPeer")
	k.kubectl("--context", "west", "apply", "-f", peering("west"))
	await("east", "True Connected")
	await("west", "True Connected")
	t.Logf("bare to connected in %.0f s", time.Since(began).Seconds())

	m := k.mesh("gitops", 1, podDrain)
	all := slices.Concat(m.pods("east"), m.pods("west"))
	m.waitAnswers("east", all...)
	m.waitAnswers("west", all...)

	t.Logf("traffic flows after %.0f s", time.Since(began).Seconds())

	// Neither kubectl nor a tool that uses server-side apply finds anything to change.
	for _, name := range clusters {
		authority := func() string {
			return k.kubectl("--context", name, "-n", "causeway-system", "get", "secret", "causeway-authority", "-o", "jsonpath={.metadata.resourceVersion}")
		}
		before := authority()
		for _, how := range [][]string{nil, {"--server-side", "--force-conflicts", "--field-manager=gitops"}} {
			if out, err := k.try(charts[name], append([]string{"--context", name, "diff", "-f", "-", "-f", peering(name)}, how...)...); err != nil {
				t.Errorf("%s has drifted for %q: %v\n%s", name, how, err, out)
			}
		}
		apply(name, charts[name], "-f", peering(name))
		k.kubectl("--context", name, "-n", "causeway-system", "wait", "--for=condition=Complete", "jobs", "--all", "--timeout=1m")
		if authority() != before {
			t.Errorf("applying again changed the CA of %s", name)
		}
	}
	if _, err := k.clustermesh("disconnect", "west", "--context", "east"); err == nil || !strings.Contains(err.Error(), "kubectl delete peering west") {
		t.Errorf("disconnect by the CLI: %v", err)
	}

	// The deletion does not wait for the controller, and its successor acts on it.
	k.kubectl("--context", "east", "-n", "causeway-system", "delete", "pods", "-l", "app.kubernetes.io/component=controller")
	k.kubectl("--context", "east", "delete", "-f", peering("east"))
	await("west", "False PeerDisconnected")
	m.waitAnswers("west", m.pods("west")...)
	k.kubectl("--context", "east", "apply", "-f", peering("east"))
	await("east", "True Connected")
	await("west", "True Connected")
	m.waitAnswers("west", all...)
	for _, name := range clusters {
		k.auditedPermissions(name) // Nothing was denied.
	}
}
