package e2e

import (
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// A table that is full of open connections rejects new ones and keeps the old.
func TestFullConnectionTable(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "prometheus")
	for resource, setUp := range map[string]func(agedBed, *idleServer) idleKind{
		"nat-connections": func(b agedBed, server *idleServer) idleKind {
			return idleKind{name: "packets to a cluster IP", to: b.serviceFor(server, "db", 80, "")[:1], server: server}
		},
		"policy-connections": func(b agedBed, server *idleServer) idleKind {
			b.apply("east", ciliumAbout(server.name, "egress: [{}], ingress: [{fromEndpoints: [{}]}]"))
			return idleKind{name: "ingress policy", to: withPort(idlePort, server.v6), server: server}
		},
	} {
		t.Run(resource, func(t *testing.T) {
			t.Parallel()
			b := newAgedBed(t, testbed.Options{Nodes: 1, MaxConnections: smallTables})
			b.fillTable(resource, setUp(b, b.idleServer(b.quietPod("east", "node1", "db"))))
		})
	}
}

// A peer's pods fill the policy table of a host, whose server sees them at one IP.
func TestExposedPortOnFullTables(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	parallel(t)
	b := newAgedBed(t, testbed.Options{Nodes: 1, MaxConnections: smallTables})
	server := b.idleServer(partyAt("db", b.bed.Internals().NodeNS("east", "node1"), b.east.Nodes[0].Address))
	b.command("east/node1", "clustermesh", "service", "expose", "default/db", "--port", fmt.Sprint(idlePort))
	b.apply("east", ciliumAbout("db", "ingress: [{fromEntities: [all]}]"))
	to := withPort(idlePort, exposeBed{b.mesh}.meshIP("east/node1"))
	from := func(pod string) idleKind { return idleKind{pod, to, server, b.quietPod("west", "node1", pod).packets} }
	neighbor := from("neighbor")
	hog := from("hog")
	kept := b.openIdle(neighbor, hog)
	b.age(b.ager(agedNode), testbed.AgeOptions{})

	leaked := b.openUntilRejected(hog, smallTables)
	kept = append(kept, b.openIdle(neighbor)...)
	for i, more := 0, leaked; len(more) > 0; i++ {
		more = b.openUntilRejected(from(fmt.Sprint("filler", i)), smallTables)
		leaked = append(leaked, more...)
		if len(leaked) > smallTables {
			b.Fatalf("the table for %d connections took %d", smallTables, len(leaked))
		}
	}
	b.waitPrinted("east/node1", "policy-connections", "status", "--verbose")
	b.wantAlive("in the full table", append(leaked, kept...))
	b.wantWithout("the server", b.command("east/node1", "clustermesh", "service", "exposed"), "not-ready")
	for _, c := range leaked {
		c.first.Close()
		c.second.Close()
	}
	b.wantAlive("after the recovery", append(kept, b.openIdle(hog)...))
}

func (b agedBed) fillTable(resource string, kind idleKind) {
	from := func(pod string) idleKind {
		k := kind
		k.dial = b.quietPod("east", "node1", pod).packets
		return k
	}
	alerts := b.watchedBy(new(atomic.Bool))
	neighbor := from("neighbor")
	hog := from("hog")
	kept := b.openIdle(neighbor, hog)

	leaked := b.openUntilRejected(hog, smallTables)
	if n := len(leaked); n < smallTables/3 || n > smallTables*3/4 {
		b.Errorf("one pod got %d connections of %d", n, smallTables)
	}
	for _, text := range []string{resource, "default/hog"} {
		b.waitPrinted("east/node1", text, "status", "--verbose")
	}
	b.waitPrinted("east/node1", `"resource-exhausted"`, "status", "-o", "json")
	const modest = smallTables / 20
	more := b.openUntilRejected(neighbor, modest)
	kept = append(kept, more...)
	if len(more) < modest {
		b.Errorf("beside a pod that is over its share, its neighbor got only %d connections", len(more))
	}

	for i := 0; len(more) > 0; i++ {
		more = b.openUntilRejected(from(fmt.Sprint("filler", i)), smallTables)
		leaked = append(leaked, more...)
		if len(leaked) > smallTables {
			b.Fatalf("the table for %d connections took %d", smallTables, len(leaked))
		}
	}
	testenv.Succeeds(b.T, "status reports a full table", func() error {
		if r := b.resource(resource); r.Used < r.Capacity*9/10 || r.Lost == 0 || r.Heaviest != "default/hog" {
			return fmt.Errorf("%+v with %d open connections", r, len(kept)+len(leaked))
		}
		return nil
	})
	alerts.wait("a full table", "CausewayResourceFilling")
	leaked = append(leaked, b.openUntilRejected(hog, smallTables)...)
	alerts.wait("a rejected connection", "CausewayResourceExhausted")
	b.wantAlive("in the full table", append(leaked, kept...))

	for _, c := range leaked {
		c.first.Close()
		c.second.Close()
	}
	if n := len(b.openUntilRejected(hog, modest)); n < modest {
		b.Errorf("after closing its connections, the pod got only %d new ones", n)
	}
	b.wantAlive("after the recovery", kept)
	testenv.Within(b.T, 10*time.Minute, "no alert fires", func() bool {
		firing, err := alerts.firing()
		return err == nil && len(firing) == 0
	})
	b.waitHealthy("east")
}

// openUntilRejected opens up to limit connections. The first that fails must be
// refused, rather than time out.
func (b agedBed) openUntilRejected(k idleKind, limit int) (conns []idleConn) {
	b.Helper()
	for len(conns) < limit {
		began := time.Now()
		c, err := k.connect(b.Context(), k.to[0])
		if errors.Is(err, syscall.ECONNREFUSED) {
			b.Logf("a pod got %d connections, and the next was refused in %v", len(conns), time.Since(began))
			break
		}
		b.must(err)
		conns = append(conns, c)
	}
	return conns
}
