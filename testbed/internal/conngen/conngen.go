// Package conngen makes short connections between two network namespaces at a high
// rate. One thread drives both ends with nonblocking system calls, so nearly all
// CPU time goes to the kernel's network stack.
package conngen

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"causeway/testbed/internal/host"
)

// A server has a block of ports, at these offsets from its first one. It takes
// many, because a client soon reuses its source ports for one destination, and
// a repeated connection takes no new entry in a table.
const (
	refusedPorts = 16 // the ports below respond
	silentPorts  = 20
	// DeniedPorts is the offset from which the caller's policy must drop traffic.
	DeniedPorts = 24
	// Ports is the size of the block.
	Ports = 28
)

// Kind is the course of a connection.
type Kind struct {
	name string
	udp  bool
	// from and to bound the offsets of its ports.
	from, to int
	run      func(*batch)
}

var (
	closedByClient = Kind{"closed", false, 0, refusedPorts, (*batch).closeFirst}
	closedByServer = Kind{"closed", false, 0, refusedPorts, (*batch).closeLast}
	udpExchange    = Kind{"udp", true, 0, refusedPorts, (*batch).exchangeTwice}
	lookup         = Kind{"udp", true, 0, 1, (*batch).lookUp}
)

// Mixes of connections, for [Generator.Mix].
var (
	// TCP has every way in which a TCP connection ends.
	TCP = []Kind{
		closedByClient, closedByServer,
		{"reset", false, 0, refusedPorts, (*batch).resetByClient},
		{"reset", false, 0, refusedPorts, (*batch).resetByServer},
		{"refused", false, refusedPorts, silentPorts, (*batch).awaitRefusal},
		{"unanswered", false, silentPorts, DeniedPorts, (*batch).abandon},
		{"denied", false, DeniedPorts, Ports, (*batch).abandon},
	}
	// All adds UDP to that.
	All = append([]Kind{
		udpExchange,
		{"unanswered", true, silentPorts, DeniedPorts, (*batch).sendTwice},
		{"denied", true, DeniedPorts, Ports, (*batch).sendTwice},
	}, TCP...)
	// Exchanges has only those that succeed.
	Exchanges = []Kind{closedByClient, closedByServer, udpExchange}
	// Open has connections whose ends vanish without a packet. They stay open for
	// the node, and take no file descriptors.
	Open = []Kind{{"open", false, 0, refusedPorts, (*batch).vanish}}
	// DNS has queries in [Zone], for a server from [ListenDNS].
	DNS = []Kind{lookup}
	// Requests has one request per connection and never pauses, for benchmarks.
	Requests = []Kind{{"closed", false, 0, refusedPorts, (*batch).request}}
)

// Failed is the outcome of a connection that did not take its intended course.
const Failed = "failed"

// Generator makes connections to one server. It is not safe for concurrent use.
type Generator struct {
	// NetNS names the client's network namespace.
	NetNS string
	// To has the addresses that lead to the server's first port.
	To     []netip.AddrPort
	Server *Server
	Mix    []Kind
	// Timeout limits each wait for the server. The default is a few seconds.
	Timeout time.Duration

	batches, sockets int
}

// maxOutage is how long a kind of connection may fail without a single success.
const maxOutage = time.Minute

// Run makes n connections, of which at most parallel are open at a time. It calls
// report with their outcomes: closed, reset, refused, unanswered, denied, udp,
// open or [Failed]. For the last, cause is one of the errors.
func (g *Generator) Run(ctx context.Context, n, parallel int, report func(outcome string, n int, cause error)) error {
	return host.InNS(g.NetNS, func() error {
		failingSince := make([]time.Time, len(g.Mix))
		for ; n > 0 && ctx.Err() == nil; n -= parallel {
			i := g.batches % len(g.Mix)
			size := min(n, parallel)
			g.batches++
			passed, cause := g.runBatch(g.Mix[i], size)
			report(g.Mix[i].name, passed, nil)
			if cause != nil {
				report(Failed, size-passed, cause)
			}
			switch {
			case passed > 0:
				failingSince[i] = time.Time{}
			case failingSince[i].IsZero():
				failingSince[i] = time.Now()
			case time.Since(failingSince[i]) > maxOutage:
				return fmt.Errorf("no success for %v: %w", maxOutage, cause)
			}
		}
		return ctx.Err()
	})
}

// Check tries the mix's first kind of connection on each of its addresses and ports.
func (g *Generator) Check() error {
	return host.InNS(g.NetNS, func() error {
		_, err := g.runBatch(g.Mix[0], len(g.To)*(g.Mix[0].to-g.Mix[0].from))
		return err
	})
}

func (g *Generator) runBatch(kind Kind, size int) (passed int, cause error) {
	b := batch{server: g.Server, number: g.batches, timeout: cmp.Or(g.Timeout, tcpTimeout)}
	if kind.udp {
		b.timeout = cmp.Or(g.Timeout, udpTimeout)
	}
	defer b.close()
	for range size {
		g.sockets++
		to := g.To[g.sockets%len(g.To)]
		offset := kind.from + g.sockets/len(g.To)%(kind.to-kind.from)
		b.connect(kind.udp, netip.AddrPortFrom(to.Addr(), to.Port()+uint16(offset)))
	}
	kind.run(&b)
	if b.err != nil {
		cause = fmt.Errorf("%s connection to %v: %w", kind.name, g.To, b.err)
	}
	return len(b.fds), cause
}
