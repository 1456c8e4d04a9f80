package e2e

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// annotate gives shop more annotations in both clusters, and waits until service
// list on the clients' nodes shows a text.
func (m *mesh) annotate(annotations, shown string) {
	m.Helper()
	m.declare(strings.Replace(shop, `"true"}`, `"true", `+annotations+"}", 1), "east", "west")
	m.waitListed(shown)
}

// waitListed waits until service list shows a text on the clients' nodes, with
// nothing pending.
func (m *mesh) waitListed(text string) {
	m.Helper()
	for _, node := range []string{"east/node1", "west/node1"} {
		m.eventually("service list on "+node, func() string {
			if out := m.command(node, "clustermesh", "service", "list"); !strings.Contains(out, text) || strings.Contains(out, "pending") {
				return fmt.Sprintf("want %q in\n%s", text, out)
			}
			return ""
		})
	}
}

// connections sends each of n requests from a cluster's client on its own connection.
// The load is open-loop, so batches keep a busy machine from falling far behind.
func (m *mesh) connections(cluster string, n int) (total *testbed.LoadResult, err error) {
	const batch = 500
	for ; n > 0; n -= batch {
		r, err := m.shopLoad(cluster, "http1", "--new-connections", "--requests", fmt.Sprint(min(n, batch)), "--rate", "5000")
		if err != nil {
			return nil, err
		}
		total = plus(total, r)
	}
	return total, nil
}

// wantServedBy checks that these clusters, and no others, get both clients' new connections.
func (m *mesh) wantServedBy(clusters ...string) {
	m.Helper()
	for _, from := range []string{"east", "west"} {
		r, err := m.connections(from, 100)
		m.wantAll(r, err, clusters...)
	}
}

// udpBackends returns the clusters that the connected UDP sockets of a cluster's client send to.
func (m *mesh) udpBackends(cluster string) (clusters []string) {
	m.Helper()
	sockets := m.command(cluster+"/pod:client", "cat", "/proc/net/udp")
	for line := range strings.Lines(sockets) {
		// The peer is in little-endian hex, and pods are in 10.ID.0.0/16.
		if fields := strings.Fields(line); strings.HasSuffix(fields[2], "0A:1F90") {
			clusters = append(clusters, map[string]string{"01": "east", "02": "west"}[fields[2][4:6]])
		}
	}
	slices.Sort(clusters)
	return slices.Compact(clusters)
}

func (m *mesh) waitUDPBackends(cluster, want string) {
	m.Helper()
	m.eventually("the connected UDP sockets", func() string {
		if got := m.udpBackends(cluster); !slices.Equal(got, []string{want}) {
			return fmt.Sprintf("they send to %v, want %s", got, want)
		}
		return ""
	})
}

func TestClusterSelectionAtL4(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	bed := newMeshOf(t, testbed.Options{NodeCredentials: true})
	subtest := func(name string, f func(m *mesh)) {
		t.Run(name, func(t *testing.T) { f(&mesh{T: t, bed: bed.bed, shop: bed.shop}) })
	}

	subtest("weights", func(m *mesh) {
		m.server("west", "node1", "third") // It must not increase west's share.
		m.waitBackends(5)
		m.annotate(`causeway.io/clusters: "east=90,west=10"`, "east=90,west=10")
		r, err := m.connections("east", 10_000)
		m.wantAll(r, err, "east", "west")
		m.Logf("east=90,west=10: %d connections, %d failed, by cluster %v", r.Requests, r.Failed, r.By)
		m.wantShare("east", r.By["east"], 10_000, 90, 2)
		m.annotate(`causeway.io/clusters: "east=0,west=10"`, " west=10")
		m.wantServedBy("west")
	})

	subtest("nearest", func(m *mesh) {
		m.annotate("service.cilium.io/affinity: nearest", "nearest")
		for _, cluster := range []string{"east", "west"} {
			r, err := m.connections(cluster, 100)
			m.wantAll(r, err, cluster)
		}
	})

	subtest("spillover", func(m *mesh) {
		const shares = "67% east, 33% west (spillover: east has 2 ready and needs 3)"
		m.annotate(`causeway.io/failover: "east,west", causeway.io/min-ready: "3"`, shares)
		r, err := m.connections("west", 1000)
		m.wantAll(r, err, "east", "west")
		m.wantShare("east", r.By["east"], 1000, 67, 8)
		m.waitPrinted("east/node1", shares, "troubleshoot", "service/default/shop")
	})

	subtest("ordered failover fails back", func(m *mesh) {
		m.annotate(`causeway.io/failover: "west,east"`, "west>east")
		m.wantServedBy("west")
		ask := m.connectOnce("east")
		m.waitUDPBackends("east", "west")
		if err := m.bed.Partition(m.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}); err != nil {
			m.Fatal(err)
		}
		m.waitPrinted("east/node1", "west 0 of 3", "service", "list")
		m.waitUDPBackends("east", "east")
		r, err := m.connections("east", 100)
		m.wantAll(r, err, "east")
		m.Logf("with west unreachable: %v", r.By)
		if err := m.bed.HealAll(m.Context()); err != nil {
			m.Fatal(err)
		}
		m.waitListed("east 2, west 3")
		m.waitUDPBackends("east", "west")
		r, err = m.connections("east", 100)
		m.wantAll(r, err, "west")
		m.Logf("with west back: %v", r.By)
		ask()
	})

	subtest("cluster drain", func(m *mesh) {
		m.annotate(`causeway.io/failover: "east,west"`, "east>west")
		m.declare(strings.Replace(shop, "name: shop", "name: solo", 1), "east")
		m.waitListed("default/solo")
		open := m.openToShop()
		if out, code := run(m.T, m.bed, "west/node1", "clustermesh", "drain", "--cluster", "east"); code == 0 || !strings.Contains(out, "can only drain itself") {
			m.Errorf("draining another cluster: exit code %d, %s", code, out)
		}
		out := m.command("east/node2", "clustermesh", "drain", "--cluster", "east")
		m.Log(out)
		m.wantPrinted(out, "1 of its 2 global Services", "no ready backend elsewhere: default/solo")
		m.waitListed("east 0 of 2 (drained), west 3")
		m.waitListed("east 2 (drained) ") // solo
		m.wantServedBy("west")
		m.waitPrinted("east/node1", "[cluster-drained]", "status", "--verbose")
		m.waitPrinted("west/node2", "east: drained", "peers")

		agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
		m.wantAll(m.during("east", 200, func() {
			m.kill(agent)
			m.start(agent)
			m.waitListed("east 2 (drained) ")
		}), nil, "west")

		m.Log(m.command("east/node1", "clustermesh", "drain", "--undo", "--cluster", "east"))
		m.waitListed("east 2, west 3")
		m.wantServedBy("east")
		if response := open(); !strings.Contains(response, "HTTP/1.0 200") || !strings.Contains(response, "east/shop") {
			m.Errorf("the connection from before the drain got %q", response)
		}
	})
}

// openToShop connects east's client to shop. The function that it returns sends a
// request on that connection, and returns the response.
func (m *mesh) openToShop() func() string {
	m.Helper()
	script := fmt.Sprintf(`exec 3<>/dev/tcp/%s/80; printf 'GET / HTTP/1.1\r\nHost: shop\r\n\r\n' >&3; read <&3; echo connected
		read; printf 'GET / HTTP/1.0\r\n\r\n' >&3; cat <&3`, m.serviceIP("east"))
	in, resume := io.Pipe()
	output, out := io.Pipe()
	m.Cleanup(func() { resume.Close() })
	go func() {
		_, err := m.bed.Exec(m.Context(), testbed.Target{Cluster: "east", Pod: "client"}, []string{"bash", "-c", script}, testbed.Stdio{In: in, Out: out})
		out.CloseWithError(err)
	}()
	if _, err := io.ReadFull(output, make([]byte, len("connected\n"))); err != nil {
		m.Fatalf("connecting to shop: %v", err)
	}
	return func() string {
		resume.Close()
		response, _ := io.ReadAll(output)
		return string(response)
	}
}
