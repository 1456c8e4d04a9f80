package e2e

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Two pods with the same labels reach a backend on another node through their node's proxy.
func TestPodsBehindAProxyHaveTheirOwnShares(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	parallel(t)
	b := newAgedBed(t, testbed.Options{Nodes: 2, MaxConnections: smallTables})
	server := b.idleServer(b.quietPod("east", "node2", "db"))
	b.apply("east", ciliumAbout("db", "ingress: [{fromEndpoints: [{}]}]"))
	to := b.serviceFor(server, "db", 80, "service.cilium.io/lb-l7: enabled")[:1]
	b.waitPrinted("east/node1", "east 1/1", "l7", "list")

	from := func(name string) idleKind {
		pod := b.pod(testbed.PodSpec{
			Cluster: "east", Node: "node1", Name: name, Labels: map[string]string{"app": "client"},
			Command: []string{"sleep", "infinity"},
		})
		return idleKind{name, to, server, (&party{name, b.netnsOf(pod), pod.Address, pod.Address6}).packets}
	}
	open := func(k idleKind, limit int) (conns []idleConn) {
		for len(conns) < limit {
			c, err := k.connect(b.Context(), k.to[0])
			if err != nil {
				break
			}
			conns = append(conns, c)
		}
		return conns
	}
	neighbor := from("neighbor")
	hog := from("hog")
	kept := b.openIdle(neighbor, hog)

	leaked := open(hog, smallTables)
	if n := len(leaked); n < smallTables/3 || n > smallTables*3/4 {
		t.Errorf("one pod got %d connections of %d", n, smallTables)
	}
	const modest = smallTables / 20
	more := open(neighbor, modest)
	if len(more) < modest {
		t.Errorf("beside a pod that is over its share, its neighbor got only %d connections", len(more))
	}
	b.wantAlive("in the full table", append(kept, more...))

	b.eventually("status names the proxy's node", func() string {
		open(hog, 5)
		if out, _ := run(t, b.bed, "east/node2", "clustermesh", "status", "--verbose"); !strings.Contains(out, "a client of the proxy on east/node1") {
			return out
		}
		return ""
	})
	b.eventually("troubleshoot names the pod", func() string {
		open(hog, 5)
		out, _ := run(t, b.bed, "east/node1", "clustermesh", "troubleshoot", "service/default/db")
		const want = "traffic from east/default/hog to default/db fails on east/node2: connection table is full"
		if !strings.Contains(out, want) || strings.Contains(out, "refused connections") || strings.Contains(out, "nothing listens") {
			return out
		}
		return ""
	})
}
