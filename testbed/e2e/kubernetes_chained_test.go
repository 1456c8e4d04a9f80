package e2e

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"

	"github.com/vishvananda/netlink"
)

// chainedServers, one per node, send responses of any requested size.
const chainedServers = `
{apiVersion: v1, kind: Pod, metadata: {name: big-node1, namespace: chained}, spec: {nodeName: node1, terminationGracePeriodSeconds: 1,
  containers: [{name: web, image: causeway/serve, args: [--name, big]}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: big-node2, namespace: chained}, spec: {nodeName: node2, terminationGracePeriodSeconds: 1,
  containers: [{name: web, image: causeway/serve, args: [--name, big]}]}}
`

// chainedOrdinary is a Service of the cluster alone, which is kube-proxy's.
const chainedOrdinary = `
apiVersion: v1
kind: Service
metadata: {name: own, namespace: chained}
spec:
  type: NodePort
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
`

// East uses kube-proxy and the reference plugins bridge and host-local, with
// masquerading. West uses Causeway's CNI plugin.
func TestKubernetesChained(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Bed(t)
	parallel(t)
	program, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	b := mustUp(t, testbed.Options{Binary: program, Kubernetes: true, NetworkOf: map[string]testbed.Network{"east": testbed.NetworkChained}, Ephemeral: true})
	m := (&kube{T: t, bed: b}).mesh("chained", 2, podDrain)
	part := func(name string, check func(m *kubeMesh)) {
		t.Run(name, func(t *testing.T) { check(&kubeMesh{kube: &kube{T: t, bed: b}, namespace: m.namespace}) })
	}
	m.apply("east", chainedOrdinary)
	for _, c := range []string{"east", "west"} {
		m.apply(c, chainedServers)
		m.in(c, "wait", "--for=condition=Ready", "pod", "--all", inTime)
	}
	address := func(m *kubeMesh, cluster, pod string) string {
		m.Helper()
		return m.in(cluster, "get", "pod", pod, "-o", "jsonpath={.status.podIP}")
	}
	ask := func(m *kubeMesh, cluster, url string) string {
		m.Helper()
		return m.in(cluster, "exec", "client", "--", "curl", "-sS", "--max-time", "20", url)
	}

	part("pods reach each other by address", func(m *kubeMesh) {
		for _, way := range [][2]string{{"east", "west"}, {"west", "east"}, {"east", "east"}} {
			own := address(m, way[0], "client")
			for _, pod := range m.pods(way[1]) {
				from, _, _ := net.SplitHostPort(ask(m, way[0], "http://"+net.JoinHostPort(address(m, way[1], pod), "8080")+"/clientip"))
				// Within the cluster, the primary plugin masquerades traffic to other nodes.
				if (from != own && way[0] != way[1]) || from == "" {
					m.Errorf("%s of %s is asked from %s as %q, want %s", pod, way[1], way[0], from, own)
				}
			}
		}
	})
	part("policies hold between clusters", func(m *kubeMesh) {
		here := "http://" + address(m, "east", m.pods("east")[0]) + ":8080/"
		there := "http://" + address(m, "west", m.pods("west")[0]) + ":8080/"
		const rules = `[{toPorts: [{ports: [{port: "8080"}], rules: {http: [{path: /hostname}]}}]}]`
		m.enforce("east", written("CiliumNetworkPolicy", "all", "endpointSelector: {}, ingress: [{}], egress: [{}]"))
		m.gets("west", here, "000")
		m.gets("east", there, "000")
		m.gets("east", here, "000") // The other plugin does not read Cilium's kinds.
		m.enforce("east", written("CiliumNetworkPolicy", "all", "endpointSelector: {}, ingress: "+rules+", egress: "+rules))
		for cluster, url := range map[string]string{"west": here, "east": there} {
			m.gets(cluster, url+"hostname", "200")
			m.gets(cluster, url, "403")
		}
		m.in("east", "delete", "cnp/all")
		m.gets("west", here, "200")
	})
	part("large transfers", func(m *kubeMesh) {
		const size = 5 << 20
		for _, way := range [][2]string{{"east", "west"}, {"west", "east"}} {
			for _, pod := range []string{"big-node1", "big-node2"} {
				server := "http://" + net.JoinHostPort(address(m, way[1], pod), "8080")
				script := fmt.Sprintf("curl -sS --max-time 20 %s/bytes/%d | wc -c; head -c %[2]d /dev/zero | curl -sS --max-time 20 --data-binary @- %[1]s/upload", server, size)
				if got := strings.Fields(m.in(way[0], "exec", "client", "--", "sh", "-c", script)); len(got) < 2 || got[0] != fmt.Sprint(size) || !strings.Contains(strings.Join(got[1:], " "), fmt.Sprint(size)) {
					m.Errorf("%s and %s of %s: %q came through, want %d both ways", way[0], pod, way[1], got, size)
				}
			}
		}
	})
	part("services", func(m *kubeMesh) {
		east := m.pods("east")
		west := m.pods("west")
		m.waitAnswers("east", slices.Concat(east, west)...)
		m.waitAnswers("west", slices.Concat(east, west)...)
		port := m.in("east", "get", "service", "own", "-o", "jsonpath={.spec.ports[0].nodePort}")
		for what, url := range map[string]string{"by its name": "http://own/hostname", "at its node port": "http://172.29.1.11:" + port + "/hostname"} {
			by := m.answersAt("east", url, 20)
			own := 0
			for _, name := range east {
				own += by[name]
			}
			if own != 20 {
				m.Errorf("20 requests to the ordinary service %s are answered by %v, want all by %q", what, by, east)
			}
		}
		for _, row := range mustFrontends(m.kube, "east") {
			if row == m.in("east", "get", "service", "own", "-o", "jsonpath={.spec.clusterIP}") {
				m.Error("the ordinary service is balanced by Causeway too")
			}
		}
	})
	part("a Service that is global now and then", func(m *kubeMesh) {
		// Its address is balanced by Causeway and by kube-proxy in turn.
		stop := m.send("east", "http://shop/hostname", 100)
		address := m.in("east", "get", "service", "shop", "-o", "jsonpath={.spec.clusterIP}")
		for range 5 {
			for _, global := range []bool{false, true} {
				m.in("east", "annotate", "--overwrite", "service", "shop", fmt.Sprintf("service.cilium.io/global=%v", global))
				m.eventually("who balances the Service", func() string {
					if balanced := slices.Contains(mustFrontends(m.kube, "east"), address); balanced != global {
						return fmt.Sprintf("Causeway does: %v, want %v", balanced, global)
					}
					return ""
				})
			}
		}
		m.wantAllAnswered("while who balances it changed", stop(), 100, 0)
	})
	part("agents go and come back", func(m *kubeMesh) {
		stop := m.send("east", "http://shop/hostname", 50)
		for _, node := range []string{"node1", "node2"} {
			v := testbed.Victim{Kind: "agent", Cluster: "east", Node: node}
			if err := b.Kill(m.Context(), v); err != nil {
				m.Fatal(err)
			}
			if err := b.Start(m.Context(), v); err != nil {
				m.Fatal(err)
			}
		}
		m.wantAllAnswered("while agents were killed and started", stop(), 50, 0)
	})
	part("pods that go leave nothing", func(m *kubeMesh) {
		m.in("east", "delete", "pod,deployment", "--all", inTime)
		m.eventually("what is left of pods", func() string {
			for _, node := range []string{"node1", "node2"} {
				client := b.Client("east", node)
				all, err := client.Endpoints(m.Context())
				client.Close()
				if err != nil {
					return err.Error()
				}
				for _, ep := range all {
					if ep.Namespace == m.namespace {
						return fmt.Sprintf("the agent of %s has %s", node, ep.ID())
					}
				}
				ports := 0
				err = host.WithHandle(b.Internals().NodeNS("east", node), func(h *netlink.Handle) error {
					links, err := h.LinkList()
					for _, l := range links {
						if l.Type() == "veth" && l.Attrs().MasterIndex != 0 {
							ports++
						}
					}
					return err
				})
				if err != nil || ports > len(all) {
					return fmt.Sprintf("%s has %d veths on its bridge and %d endpoints (%v)", node, ports, len(all), err)
				}
			}
			return ""
		})
	})
}

// mustFrontends returns the addresses that the kernel of a cluster's first node balances.
func mustFrontends(k *kube, cluster string) (all []string) {
	k.Helper()
	maps := k.kernels()
	for name, m := range maps.maps {
		if name.Cluster != cluster {
			continue
		}
		entries, err := m.ListFrontends()
		if err != nil {
			k.Fatal(err)
		}
		for _, e := range entries {
			all = append(all, e.Address.String())
		}
	}
	return all
}
