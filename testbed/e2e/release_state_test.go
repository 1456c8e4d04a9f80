package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/internal/version"
	"causeway/observe/api"
	"causeway/testbed/internal/bedtest"
)

const releasedL7Service = `
apiVersion: v1
kind: Service
metadata:
  name: shop-l7
  annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}
spec:
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
`

// releasedPolicies let friends request any path, and readers only /public.
const releasedPolicies = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: friends
  annotations: {causeway.io/share: "*"}
spec:
  podSelector: {matchLabels: {app: shop}}
  ingress:
  - from:
    - podSelector:
        matchLabels: {app: friend}
        matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata:
  name: readers
  annotations: {causeway.io/share: "*"}
spec:
  endpointSelector: {matchLabels: {app: shop}}
  ingress:
  - fromEndpoints:
    - matchLabels: {app: reader}
      matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]
    toPorts:
    - ports: [{port: "8080", protocol: TCP}]
      rules: {http: [{path: "/public.*"}]}
`

// The previous release stores aliases, services and shared policies. They must
// survive the upgrade of each cluster and a rollback, and so must its JSON fields
// and metrics.
func TestUpgradeKeepsStateAndSchema(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	testenv.Tools(t, "curl")
	t.Parallel()
	old, now := releasedBed(t, "--nodes", "1", "--same-ranges")
	apply := func(kind, cluster, manifest string) string {
		file := filepath.Join(t.TempDir(), "manifest.yaml")
		bedtest.WriteFile(t, file, manifest)
		words := strings.Fields(old.run(kind, "apply", "--node", cluster+"/node1", "-f", file))
		return words[len(words)-1]
	}
	services := map[string][]string{}
	for _, cluster := range []string{"east", "west"} {
		for _, app := range []string{"shop", "friend", "reader", "stranger"} {
			old.run("testbed", "pod", "run", cluster+"/node1", app, "--labels", "app="+app, "--ready-port", "8080", "--",
				"clustermesh", "testbed", "serve", "--name", cluster)
		}
		services[cluster] = []string{apply("service", cluster, releasedService), apply("service", cluster, releasedL7Service)}
	}
	apply("policy", "east", releasedPolicies)
	old.run("policy", "accept", "east", "--node", "west/node1")
	old.checkPolicies(services)
	before := old.storedState()
	had := old.schema("east/node1")
	var schemas [][]string

	for _, step := range []struct {
		cluster string
		to      program
	}{{"east", now}, {"west", now}, {"east", old}} {
		t.Logf("switching %s to %s", step.cluster, step.to.path)
		node := step.cluster + "/node1"
		old.switchTo(step.to, step.cluster)
		old.checkPolicies(services)
		old.run("l7", "upgrade", "--node", node)
		old.checkPolicies(services)
		if after := old.storedState(); after != before {
			t.Errorf("the state changed from\n%s\nto\n%s", before, after)
		}
		old.schema(node) // both CLIs work with both agents
		schemas = append(schemas, now.schema(node))
	}
	// Some fields are transient. Require those that east had both before the
	// upgrade and after the rollback.
	stable := without(had, without(had, old.schema("east/node1")))
	if gone := without(stable, slices.Concat(schemas[0], schemas[1])); len(gone) > 0 {
		t.Errorf("JSON fields and metrics of %s are missing: %q", version.Previous, gone)
	}
}

// switchTo restarts a cluster of one node with another release.
func (p program) switchTo(release program, cluster string) {
	p.Helper()
	p.install(release.path)
	// With both down, the state can only come from disk.
	p.run("testbed", "kill", "agent", cluster+"/node1")
	p.restart("kvstore", cluster)
	p.run("testbed", "start", "agent", cluster+"/node1")
}

// checkPolicies verifies releasedPolicies from each cluster. services has each
// cluster's addresses of the L4 and the L7 service.
func (p program) checkPolicies(services map[string][]string) {
	p.Helper()
	for cluster := range services {
		p.run("status", "--wait", "2m", "--node", cluster+"/node1")
		p.run("policy", "status", "--wait", "--node", cluster+"/node1")
	}
	for cluster, addresses := range services {
		// 30 connections miss one of two backends once in 500 million runs.
		request := func(pod, url, timeout string) string {
			out, _ := p.try("testbed", "exec", "--dir", p.dir, cluster+"/pod:"+pod, "--", "curl", "-s", "--parallel", "--parallel-immediate",
				"-m", timeout, "-H", "Connection: close", "-o", "/dev/null", "-w", `%{http_code} %header{x-served-by}\n`, "http://"+url+"?[1-30]")
			return out
		}
		for _, c := range []struct{ pod, url, timeout, status string }{
			{"friend", addresses[0] + "/private", "60", "200"},
			{"friend", addresses[1] + "/private", "60", "200"},
			{"reader", addresses[0] + "/public", "60", "200"},
			{"reader", addresses[0] + "/private", "60", "403"},
			{"stranger", addresses[0] + "/public", "0.5", "000"},
		} {
			out := request(c.pod, c.url, c.timeout)
			both := strings.Contains(out, "east") && strings.Contains(out, "west")
			if strings.Count(out, c.status+" ") != 30 || (c.status == "200" && !both) {
				p.Errorf("%s/%s requests %s: got %q, want status %s from both clusters", cluster, c.pod, c.url, out, c.status)
			}
		}
	}
}

// storedState describes the aliases and identities of both clusters.
func (p program) storedState() (state string) {
	p.Helper()
	for _, node := range []string{"east/node1", "west/node1"} {
		var peers []api.Peer
		if err := json.Unmarshal([]byte(p.run("peers", "-o", "json", "--node", node)), &peers); err != nil || len(peers) != 1 || len(peers[0].Aliases) == 0 {
			p.Fatalf("%s: got %+v, %v; want one peer with aliases", node, peers, err)
		}
		state += fmt.Sprintln(peers[0].Name, peers[0].ID, peers[0].Since, peers[0].Aliases) + p.run("identity", "list", "--node", node)
	}
	return state
}

// releasedQueries are read-only commands with JSON output.
var releasedQueries = []string{
	"status", "peers", "service list", "endpoint list", "node list", "identity list", "address list", "members",
	"encryption status", "certs", "policy status", "l7 list", "bpf lb list", "bpf drops",
}

var metricType = regexp.MustCompile(`(?m)^# TYPE causeway_.*`)

// schema lists the JSON fields of releasedQueries, and the metrics, at a node.
func (p program) schema(node string) []string {
	p.Helper()
	all := metricType.FindAllString(p.run("metrics", "--node", node), -1)
	for _, command := range releasedQueries {
		for _, field := range p.fields(append(strings.Fields(command), "--node", node)...) {
			all = append(all, command+" "+field)
		}
	}
	return all
}
