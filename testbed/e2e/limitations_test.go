package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// statusProblem checks that status succeeds with a verdict, and prints the texts.
func statusProblem(out string, succeeded bool, verdict string, texts ...string) string {
	first, _, _ := strings.Cut(out, "\n")
	if !succeeded || !strings.HasSuffix(first, ": "+verdict) {
		return out
	}
	for _, text := range texts {
		if !strings.Contains(out, text) {
			return out
		}
	}
	return ""
}

// The peer's node and pod leave out the alias, and with it the tunnel.
func TestScopeHoldsInASharedVPC(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	parallel(t)
	b := vpcMesh(t, testbed.Options{Nodes: 1, Network: testbed.NetworkAzure})
	hidden := b.server("east", "node1", "hidden")
	node := b.bed.Internals().NodeNS("west", "node1")
	b.server("west", "node1", "client")
	b.waitServed(node, hidden.Address, "east/hidden")

	b.command("east/node1", "clustermesh", "peers", "set-scope", "west", "--export", "public")
	url := "http://" + netip.AddrPortFrom(hidden.Address, 8080).String()
	for _, client := range []string{"west/node1", "west/pod:client"} {
		b.eventually(client+" no longer reaches the real IP", func() string {
			const timedOut = 28
			if out, code := run(t, b.bed, client, "curl", "-sS", "--max-time", "1", url); code != timedOut {
				return fmt.Sprintf("curl exits with %d: %s", code, out)
			}
			return ""
		})
	}
	b.waitServed(b.bed.Internals().NodeNS("east", "node1"), hidden.Address, "east/hidden")
}

func (k *kube) wantStatus(node, verdict string, texts ...string) {
	k.Helper()
	k.within(bootWait, "the status of "+node+" is "+verdict, func() string {
		out, err := k.clustermesh("status", "--verbose", "--context", "east", "--node", node)
		return statusProblem(out, err == nil, verdict, texts...)
	})
}

const preservingLB = `{apiVersion: v1, kind: Service, metadata: {name: edge, annotations: {
  service.beta.kubernetes.io/aws-load-balancer-nlb-target-type: ip,
  service.beta.kubernetes.io/aws-load-balancer-target-group-attributes: preserve_client_ip.enabled=true}},
  spec: {type: LoadBalancer, ports: [{port: 80}]}}`

func TestKubernetesLimitationsBesideCalico(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east", "west"}, Nodes: 1, Bare: true, Network: testbed.NetworkCalico})
	k.inBoth(func(cluster string) (string, error) {
		return k.clustermesh("install", "--context", cluster, "--mode", "chained")
	})
	k.create(preservingLB)
	k.wantStatus("node1", "ok")

	k.must("connect", "--context", "east", "--to", "west")
	k.wantStatus("node1", "degraded", "Service default/edge", "[client-ip-preserved]")

	if out, err := k.clustermesh("upgrade", "--context", "east", "--acknowledge", "etcd-unhealthy"); err == nil {
		t.Errorf("a problem that is no limitation was acknowledged:\n%s", out)
	}
	k.must("upgrade", "--context", "east", "--acknowledge", "client-ip-preserved")
	k.wantStatus("node1", "ok", "acknowledged: client-ip-preserved")
	k.must("upgrade", "--context", "east", "--acknowledge", "")
	k.wantStatus("node1", "degraded", "[client-ip-preserved]")

	k.kubectl("delete", "service/edge")
	k.wantStatus("node1", "ok")
}
