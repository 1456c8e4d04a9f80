package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// twinServices lead to one pod in each cluster.
const twinServices = `
{apiVersion: v1, kind: Pod, metadata: {name: twin, labels: {app: twin}}, spec: {terminationGracePeriodSeconds: 0, hostname: first, subdomain: headless,
  containers: [{name: web, image: causeway/serve, args: [--name, CLUSTER/twin], readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, timeoutSeconds: 10}}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: l4, annotations: {service.cilium.io/global: "true"}},
  spec: {type: NodePort, ipFamilyPolicy: RequireDualStack, selector: {app: twin}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: l7, annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}},
  spec: {ipFamilyPolicy: RequireDualStack, selector: {app: twin}, ports: [{port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: sticky, annotations: {service.cilium.io/global: "true", service.cilium.io/affinity: remote}},
  spec: {sessionAffinity: ClientIP, ipFamilyPolicy: RequireDualStack, selector: {app: twin},
    ports: [{name: web, port: 80, targetPort: 8080}, {name: packets, protocol: UDP, port: 80, targetPort: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: headless, annotations: {service.cilium.io/global: "true", service.cilium.io/global-sync-endpoint-slices: "true"}},
  spec: {clusterIP: None, selector: {app: twin}, ports: [{port: 8080}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: exported}, spec: {clusterIP: None, selector: {app: twin}, ports: [{port: 8080}]}}
---
{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: exported}}
`

// Three Kubernetes clusters with the same CIDRs. North has another CNI plugin.
func TestKubernetesSameRanges(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Measures(t)
	parallel(t)
	clusters := []string{"east", "west", "north"}
	m := sameRanges(t, testbed.Options{Clusters: clusters, Kubernetes: true, NetworkOf: map[string]testbed.Network{"north": testbed.NetworkChained}, Ephemeral: true})
	k := &kube{T: t, bed: m.bed}
	promiseWithin(t, "joining two clusters of Kubernetes that have the same ranges", m.connect("east", "west"), 5*time.Second)
	m.connect("east", "north")
	for _, c := range clusters {
		if _, err := k.try(strings.ReplaceAll(twinServices, "CLUSTER", c), "--context", c, "apply", "-f", "-"); err != nil {
			t.Fatal(err)
		}
	}
	pods := map[string]*testbed.PodStatus{}
	for _, c := range clusters {
		k.kubectl("--context", c, "wait", "--for=condition=Ready", "pod/twin", inTime)
		ips := strings.Fields(k.kubectl("--context", c, "get", "pod/twin", "-o", "jsonpath={.status.podIPs[*].ip}"))
		pods[c] = &testbed.PodStatus{Cluster: c, Name: "twin", Address: addr(ips[0]), Address6: addr(ips[1])}
	}
	t.Logf("the pods have %s, %s and %s", pods["east"].Address, pods["west"].Address, pods["north"].Address)
	for _, from := range clusters {
		netns := (&worldClient{kube: k, cluster: from, pod: "twin"}).netns()
		for _, to := range without(clusters, []string{from}) {
			m.talkFrom(netns, pods[from], pods[to])
		}
	}

	// says waits until a script in a cluster's pod prints one of some sets of words.
	says := func(cluster, script string, want ...string) {
		t.Helper()
		k.eventually(cluster+": "+script, func() string {
			out, err := k.try("", "--context", cluster, "exec", "twin", "--", "sh", "-c", script)
			if got := strings.Join(slices.Compact(slices.Sorted(slices.Values(strings.Fields(out)))), " "); err != nil || !slices.Contains(want, got) {
				return fmt.Sprintf("%q, %v; want one of %q", got, err, want)
			}
			return ""
		})
	}
	const all, ask = "east/twin north/twin west/twin", `curl -sS -m 5 -o /dev/null -w '%header{x-served-by}\n' `
	for _, family := range []string{"4", "6"} {
		anew := ask + "-H 'Connection: close' -" + family
		says("east", anew+" 'http://l4/?[1-30]'", all)
		says("north", anew+" 'http://l4/?[1-30]'", all)
		says("west", ask+"-"+family+" 'http://l7/?[1-9]'", all) // on one connection
		says("east", anew+" 'http://sticky/?[1-30]'", "west/twin", "north/twin")
		says("east", "echo back | socat - UDP"+family+":sticky:80", "back")
	}
	// A replica's name stays that of the cluster's own.
	for _, name := range [][2]string{{"headless", all}, {"first.headless", "east/twin"}, {"exported.default.svc.clusterset.local", all}} {
		says("east", "for a in $(getent ahostsv4 "+name[0]+" | cut -d' ' -f1); do "+ask+"http://$a:8080/; done", name[1])
	}

	port := k.kubectl("--context", "east", "get", "service/l4", "-o", "jsonpath={.spec.ports[0].nodePort}")
	outside := netip.MustParseAddrPort(mustState(t, m.bed).Clusters[0].Nodes[0].Address.String() + ":" + port)
	seen := map[string]bool{}
	k.eventually("all clusters answer at a node port", func() string {
		served, err := fetch(m.bed.Internals().KVStoreNS("east"), outside.String())
		if err == nil {
			seen[served.ServedBy] = true
		}
		if len(seen) < len(clusters) {
			return fmt.Sprint(seen, err)
		}
		return ""
	})

	// The suite uses two clusters, and needs the CPUs.
	m.disconnect("east", "north")
	m.disconnect("west", "north")
	m.kill(testbed.Victim{Kind: "cluster", Cluster: "north"})
	t.Run("conformance", func(t *testing.T) {
		// This optional spec expects west's DNS to return east's pod IPs, which belong
		// to other pods in west. The returned addresses are tested above.
		(&kube{T: t, bed: m.bed}).conforms("should return the ready endpoint addresses of all the backing pods")
	})
}
