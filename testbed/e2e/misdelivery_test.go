package e2e

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// cartServices select the same pods, at L4 and at L7.
const cartServices = `apiVersion: v1
kind: Service
metadata:
  name: cart
  annotations: {service.cilium.io/global: "true"}
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata:
  name: cart-l7
  annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}
spec:
  selector: {app: cart}
  ports: [{name: http, port: 80, targetPort: 8080}]
`

// cartBed has the only pod of cart on west/node1, which has room for three pods, and a
// client in east.
type cartBed struct {
	*mesh
	// services has a mesh for each Service, which sends its load there.
	services map[string]*mesh
	cart     netip.Addr
}

func newCartBed(t *testing.T) *cartBed {
	testenv.Bed(t)
	binary, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}
	b := &cartBed{mesh: &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 1, Binary: binary})}, services: map[string]*mesh{}}

	b.configure(identity.NodeName{Cluster: "west", Node: "node1"}, func(c *agent.Config) {
		c.Node.PodCIDRs[0] = netip.PrefixFrom(c.Node.PodCIDRs[0].Addr(), 29)
	})
	b.cart = b.run("cart", "cart")
	b.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: "client", Command: []string{"sleep", "infinity"}})

	b.share("west")
	b.share("east")
	return b
}

// share declares cart's Services in a cluster, and directs the load to their IPs there.
func (b *cartBed) share(cluster string) {
	client := b.bed.Client(cluster, "node1")
	defer client.Close()

	results, err := client.ApplyServices(b.Context(), []byte(cartServices))
	if err != nil {
		b.Fatal(err)
	}
	for i, layer := range []string{"L4", "L7"} {
		b.services[layer] = &mesh{T: b.T, bed: b.bed, shop: "http://" + results[i].ClusterIPs[0] + "/"}
	}
}

// run starts a server that responds with the name of its app.
func (b *cartBed) run(app, name string) netip.Addr {
	return b.pod(testbed.PodSpec{
		Cluster: "west", Node: "node1", Name: name, Labels: map[string]string{"app": app}, ReadyPort: 8080,
		Command: []string{"clustermesh", "testbed", "serve", "--name", app + "/" + name},
	}).Address
}

func (b *cartBed) remove(name string) {
	if _, err := b.bed.DeletePod(b.Context(), "west", name, 0); err != nil {
		b.Fatal(err)
	}
}

// rebootIntoOtherPods leaves billing at cart's IP, and cart at another. Freed IPs are
// reused last, so billing takes all of them first.
func (b *cartBed) rebootIntoOtherPods() (stranger string) {
	if err := b.bed.Nodes().Reboot(b.Context(), "west", "node1"); err != nil {
		b.Fatal(err)
	}
	b.remove("cart")

	var others []string
	for i := range 3 {
		name := fmt.Sprint("billing-", i)
		if b.run("billing", name) == b.cart {
			stranger = name
		} else {
			others = append(others, name)
		}
	}
	if stranger == "" {
		b.Fatalf("no pod has got cart's IP %s", b.cart)
	}

	for _, name := range others {
		b.remove(name)
	}
	b.cart = b.run("cart", "cart")
	return stranger
}

func (b *cartBed) wantNoStranger(when, layer string, r *testbed.LoadResult) {
	b.Helper()
	if r.Requests == 0 || r.By["billing"] > 0 {
		b.Errorf("%s, at %s: billing has answered %d of %d requests for cart", when, layer, r.By["billing"], r.Requests)
	}
}

func (b *cartBed) wantNoStrangerNow(when string) {
	b.Helper()
	for layer, service := range b.services {
		r, err := service.load(b.Context(), "east", 20, time.Second)
		if err != nil {
			b.Fatal(err)
		}
		b.wantNoStranger(when, layer, r)
	}
}

func (b *cartBed) awaitServed() {
	b.Helper()
	for layer, service := range b.services {
		b.eventually("cart serves at "+layer, func() string {
			r, err := service.load(b.Context(), "east", 20, 200*time.Millisecond)
			if err != nil || r.Failed > 0 || r.By["cart"] == 0 {
				return fmt.Sprintf("%v, %s", err, brief(r))
			}
			return ""
		})
	}
}

// recovers runs a repair under load, until cart serves again.
func (b *cartBed) recovers(when string, repair func()) {
	b.Helper()
	b.wantNoStranger(when, "L4", b.services["L4"].during("east", 20, func() {
		b.wantNoStranger(when, "L7", b.services["L7"].during("east", 20, func() {
			repair()
			b.awaitServed()
		}))
	}))
}

// East misses a reboot in west, after which another workload has the IP of cart's pod.
func TestRebootMisdeliversNothing(t *testing.T) {
	testenv.Release(t, testenv.L7)
	t.Parallel()
	b := newCartBed(t)
	b.awaitServed()

	eastAgent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(eastAgent)
	old := b.cart
	stranger := b.rebootIntoOtherPods()
	direct := &mesh{T: t, bed: b.bed, shop: fmt.Sprintf("http://%s:8080/", old)}
	b.eventually("the new pod is reachable by its own IP", func() string {
		if r, err := direct.load(t.Context(), "east", 20, 200*time.Millisecond); err != nil || r.By["billing"] == 0 {
			return fmt.Sprintf("%v, %s", err, brief(r))
		}
		return ""
	})
	b.wantNoStrangerNow("without the client's agent")
	b.recovers("as the client's agent returns", func() { b.start(eastAgent) })

	b.remove(stranger)
	if err := b.bed.Partition(t.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}); err != nil {
		t.Fatal(err)
	}
	b.rebootIntoOtherPods()
	b.recovers("after a partition", func() {
		if err := b.bed.HealAll(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
}

// The primary plugin carries the requests, and the client's node misses every announcement.
func TestChainedClusterMisdeliversNothing(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Bed(t)
	t.Parallel()
	binary, err := realBinary()
	if err != nil {
		t.Fatal(err)
	}

	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 2, Network: testbed.NetworkCalico, Binary: binary})}
	m.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: "client", Command: []string{"sleep", "infinity"}})
	b := &cartBed{mesh: m, services: map[string]*mesh{}}
	b.share("east")
	run := func(app string, at netip.Addr) netip.Addr {
		return m.pod(testbed.PodSpec{
			Cluster: "east", Node: "node2", Name: app, Labels: map[string]string{"app": app}, ReadyPort: 8080, Address: at,
			Command: []string{"clustermesh", "testbed", "serve", "--name", app + "/" + app},
		}).Address
	}
	remove := func(name string) {
		if _, err := m.bed.DeletePod(t.Context(), "east", name, 0); err != nil {
			t.Fatal(err)
		}
	}
	cutOff := func() {
		if err := m.bed.Partition(t.Context(), testbed.Partition{A: "east/node1", B: "east/node2", Loss: 100}); err != nil {
			t.Fatal(err)
		}
	}
	heal := func() {
		if err := m.bed.HealAll(t.Context()); err != nil {
			t.Fatal(err)
		}
	}

	old := run("cart", netip.Addr{})
	b.awaitServed()

	clientAgent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	backendAgent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node2"}
	m.kill(clientAgent)
	r, err := b.services["L4"].load(t.Context(), "east", 20, 3*time.Second)
	m.wantAll(r, err, "cart")

	cutOff()
	remove("cart")
	run("billing", old)
	run("cart", netip.Addr{})
	m.kill(backendAgent)
	heal()

	direct := &mesh{T: t, bed: m.bed, shop: fmt.Sprintf("http://%s:8080/", old)}
	m.eventually("the new pod is reachable by its own IP", func() string {
		if r, err := direct.load(t.Context(), "east", 20, 200*time.Millisecond); err != nil || r.By["billing"] == 0 {
			return fmt.Sprintf("%v, %s", err, brief(r))
		}
		return ""
	})
	b.wantNoStrangerNow("without agents")

	b.recovers("as the agents return", func() {
		m.start(clientAgent)
		m.start(backendAgent)
	})
}
