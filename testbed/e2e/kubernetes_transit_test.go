package e2e

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"

	"golang.org/x/sync/errgroup"
)

// provision acts as the cloud controller for the transit Service: it points the
// load balancer at the node port, and publishes its address.
func (k *kube) provision(cluster string) (address string) {
	k.Helper()
	service := func(args ...string) string {
		return k.kubectl(append([]string{"--context", cluster, "-n", "causeway-system", args[0], "service", "causeway-transit"}, args[1:]...)...)
	}
	port, err := strconv.ParseUint(service("get", "-o", "jsonpath={.spec.ports[0].nodePort}"), 10, 16)
	if err == nil {
		err = k.bed.PointBalancer(k.Context(), cluster, uint16(port))
	}
	if err != nil {
		k.Fatal(err)
	}
	c, err := clusterOf(mustState(k.T, k.bed), cluster)
	if err != nil {
		k.Fatal(err)
	}
	at := c.Router.Balancer.Address
	service("patch", "--subresource=status", "--type=merge", "-p", fmt.Sprintf(`{"status": {"loadBalancer": {"ingress": [{"ip": %q, "ipMode": "Proxy"}]}}}`, at.Addr()))
	return at.String()
}

// Two installed clusters with the same node, pod and Service addresses, of which
// west only dials out. They connect by the CLI, and without UDP by Peerings.
func TestKubernetesTransit(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "nft", "haproxy")
	parallel(t)
	k := ownKubernetes(t, westDialsEast(testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 2, Bare: true, SameRanges: true, SameNodeAddresses: true, Network: testbed.NetworkCNI,
	}))
	var both errgroup.Group
	for _, args := range [][]string{{"east", "--transit", "loadbalancer", "--transit-service-port", "443"}, {"west"}} {
		both.Go(func() error {
			_, err := k.clustermesh(append([]string{"install", "--etcd-members", "1", "--context"}, args...)...)
			return err
		})
	}
	if err := both.Wait(); err != nil {
		t.Fatal(err)
	}
	address := k.provision("east")
	k.eventually("east's tokens have the address", func() string {
		if out, _ := k.clustermesh("token", "create", "--context", "east", "--ttl", "10s", "-o", "json"); !strings.Contains(out, address) {
			return "they do not"
		}
		return ""
	})

	// In this order, the CLI must swap the clusters' roles.
	if out := k.must("connect", "--context", "east", "--to", "west"); !strings.Contains(out, "path: transit over UDP") {
		t.Error("connect does not name the path")
	}
	k.startConnectivity().want(0)
	k.must("disconnect", "east", "--context", "west")

	if err := k.bed.BlockUDP(t.Context(), "west", true); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	k.must("connect", "--context", "west", "--to", "east", "--dry-run", "--output-dir", dir)
	k.kubectl("--context", "east", "apply", "-f", filepath.Join(dir, "east", "peering-west.yaml"))
	k.kubectl("--context", "west", "apply", "-f", filepath.Join(dir, "west", "peering-east.yaml"))
	for _, name := range []string{"west", "east"} {
		k.eventually(name+"'s Peering is ready", func() string {
			out := k.kubectl("--context", name, "get", "peerings", "-o", "wide")
			if !strings.Contains(out, " True ") || !strings.Contains(out, "path: transit over TLS") {
				return out
			}
			t.Logf("%s:\n%s", name, out)
			return ""
		})
	}
	k.startConnectivity().want(0)
}
