package datapath_test

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// forever is longer than every idle timeout of flows.
const forever = time.Hour

type flowEvents []datapath.FlowEvent

// flowEvents returns the node's new events, after a sweep as if later had passed.
func (n *node) flowEvents(later time.Duration) (all flowEvents, lost uint64) {
	n.mesh.t.Helper()
	must(n.mesh.t, n.dp.CollectFlows(later, func(events []datapath.FlowEvent, more uint64) {
		for _, e := range events {
			e.DNS = bytes.Clone(e.DNS)
			all = append(all, e)
		}
		lost += more
	}))
	return all, lost
}

// allFlowEvents ends every connection, and returns the node's new events.
func (n *node) allFlowEvents(t *testing.T) flowEvents {
	t.Helper()
	all, lost := n.flowEvents(forever)
	if lost != 0 {
		t.Errorf("%s has lost %d events", n.row.Name, lost)
	}
	return all
}

// flowEnd holds the fields that all events from one end of a connection share.
type flowEnd struct {
	ingress               bool
	protocol              uint8
	source, destination   netip.AddrPort
	from, to              identity.Number
	service               netip.AddrPort
	encrypted, redirected bool
}

func endOf(e datapath.FlowEvent) flowEnd {
	return flowEnd{
		e.Ingress, e.Protocol, e.Source, e.Destination, e.SourceIdentity, e.DestinationIdentity, e.Service, e.Encrypted,
		e.Redirected,
	}
}

func (e flowEnd) String() string {
	return fmt.Sprintf("ingress=%t protocol %d %s (%d) > %s (%d) service %s encrypted=%t redirected=%t",
		e.ingress, e.protocol, e.source, e.from, e.destination, e.to, e.service, e.encrypted, e.redirected)
}

// arrived returns the destination's end of the same connection.
func (e flowEnd) arrived() flowEnd {
	e.ingress = true
	return e
}

// connection returns the source's end of a socket's connection.
func connection(conn net.Conn, from identity.Number, at netip.AddrPort, to identity.Number) flowEnd {
	end := flowEnd{
		protocol: unix.IPPROTO_TCP, source: addrPortOf(conn.LocalAddr()), destination: at, from: from, to: to,
	}
	if _, udp := conn.(*net.UDPConn); udp {
		end.protocol = unix.IPPROTO_UDP
	}
	return end
}

func kindOf(e datapath.FlowEvent) string {
	if e.Kind == datapath.FlowVerdict {
		return []string{"?", "allowed", "denied", "audited"}[e.Verdict]
	}
	return []string{"?", "opened", "established", "updated", "closed", "reset", "dropped", "", "dns"}[e.Kind]
}

// expect checks the kinds of an end's events, and returns the sum of their counts.
func (all flowEvents) expect(t *testing.T, end flowEnd, want string) (sum datapath.FlowCounts) {
	t.Helper()
	var kinds []string
	for _, e := range all {
		if endOf(e) != end {
			continue
		}
		kinds = append(kinds, kindOf(e))
		sum.Packets += e.Added.Packets
		sum.Bytes += e.Added.Bytes
		sum.ReplyPackets += e.Added.ReplyPackets
		sum.ReplyBytes += e.Added.ReplyBytes
	}
	if got := strings.Join(kinds, " "); got != want {
		t.Errorf("%s\nhas the events %q, want %q; all are:\n%s", end, got, want, all)
	}
	return sum
}

// expectCounts is expect with exact counts.
func (all flowEvents) expectCounts(t *testing.T, end flowEnd, kinds string, want datapath.FlowCounts) {
	t.Helper()
	if got := all.expect(t, end, kinds); got != want {
		t.Errorf("%s\nhas the counts %+v, want %+v", end, got, want)
	}
}

// expectTCP checks one end of a connection against its payload sizes. A late
// segment may add an update, and the kernel chooses the number of segments.
func (all flowEvents) expectTCP(t *testing.T, end flowEnd, kinds string, sent, received int) {
	t.Helper()
	awaitReady := slices.Clone(all)
	var late datapath.FlowCounts
	awaitReady = slices.DeleteFunc(awaitReady, func(e datapath.FlowEvent) bool {
		if e.Kind == datapath.FlowUpdated && endOf(e) == end {
			late.Packets += e.Added.Packets
			late.Bytes += e.Added.Bytes
			late.ReplyPackets = late.ReplyPackets + e.Added.ReplyPackets
			late.ReplyBytes = late.ReplyBytes + e.Added.ReplyBytes
		}
		return e.Kind == datapath.FlowUpdated
	})
	sum := awaitReady.expect(t, end, kinds)
	// A header has timestamps, and a SYN 8 more bytes of options.
	header := headerLen(end.source.Addr()) + 32
	there := int(sum.Bytes+late.Bytes) - header*int(sum.Packets+late.Packets) - 8
	back := int(sum.ReplyBytes+late.ReplyBytes) - header*int(sum.ReplyPackets+late.ReplyPackets) - 8
	if there != sent || back != received {
		t.Errorf("%s\nhas carried %d and %d bytes of payload, want %d and %d", end, there, back, sent, received)
	}
}

func (all flowEvents) String() string {
	var b strings.Builder
	for _, e := range all[:min(len(all), 60)] {
		fmt.Fprintf(&b, "  %-11s %s %+v %s\n", kindOf(e), endOf(e), e.Added, e.Reason)
	}
	return b.String()
}

// exchangeAndClose exchanges size bytes with an echo server, and closes the
// connection.
func exchangeAndClose(t *testing.T, conn net.Conn, size int) net.Conn {
	t.Helper()
	defer conn.Close()
	exchange(t, conn, size)
	if tcp, ok := conn.(*net.TCPConn); ok {
		must(t, tcp.CloseWrite())
		if _, err := tcp.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("%s has not ended the connection: %v", conn.RemoteAddr(), err)
		}
	}
	return conn
}

func (n namespace) mustDial(t *testing.T, network string, to netip.AddrPort) net.Conn {
	t.Helper()
	conn, err := n.dial(t, network, to)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func (n namespace) dialAndExchange(t *testing.T, network string, to netip.AddrPort, size int) net.Conn {
	t.Helper()
	return exchangeAndClose(t, n.mustDial(t, network, to), size)
}

func (p *pod) echoAt(t *testing.T, port uint16) netip.AddrPort {
	at := netip.AddrPortFrom(p.addr(), port)
	p.ns.do(t, func() { serveEcho(t, at) })
	return at
}

const fullLifecycle = "opened established closed"

// flowMesh has two clusters with the same pod CIDR, so far has an alias IP.
type flowMesh struct {
	east, west        *node
	client, near, far *pod
	// farAt is the echo server's alias.
	nearAt, farAt netip.AddrPort
}

func TestFlows(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		opts.sameRanges = true
		opts.outside = true
		opts.clsact = opts.underlay6
		m := newMesh(t, opts, 1, 2)
		f := flowMesh{east: m.nodes[0], west: m.nodes[1]}
		f.client, f.near, f.far = f.east.addPod(300), f.east.addPod(301), f.west.addPod(302)
		f.nearAt, f.farAt = f.near.echoAt(t, 7080), f.client.aliasAddr(f.far, f.far.echoAt(t, 7080))
		f.client.row.NetNS = f.client.ns.path()
		f.east.restart() // An agent learns a pod's network namespace once.
		f.east.resync(f.client, f.near)
		f.east.join()
		for _, c := range []struct {
			name string
			test func(*testing.T)
		}{
			{"Services", f.testServices}, {"fragments", f.testFragments}, {"DNS", f.testDNS}, {"host", f.testHost},
			{"older than the table", f.testOlder}, {"policy", f.testPolicy},
		} {
			f.east.flowEvents(forever)
			f.west.flowEvents(forever)
			t.Run(c.name, c.test)
		}
	})
}

func (f flowMesh) testServices(t *testing.T) {
	service := f.east.shop()
	me := f.client.row.Identity
	f.east.openShop(lb.AffinityNone)
	if _, err := f.client.ns.dial(t, "tcp", service); err == nil {
		t.Fatal("a Service without backends accepts a connection")
	}
	rejected := f.east.allFlowEvents(t)
	rejected.expect(t, flowEnd{
		protocol: unix.IPPROTO_TCP, source: netip.AddrPortFrom(f.client.addr(), 0), from: me, destination: service,
		service: service,
	}, "dropped")
	if len(rejected) != 1 || rejected[0].Reason != datapath.DropNoBackend {
		t.Errorf("the rejected connect() has the events\n%s", rejected)
	}

	f.east.openShop(lb.AffinityRemote, f.near)
	local := connection(f.client.ns.dialAndExchange(t, "tcp", service, 500), me, f.nearAt, f.near.row.Identity)
	target := f.east.shopTarget(f.far, l4.TCP)
	target.Address = f.farAt.Addr()
	must(t, f.east.dp.Targets().Update(t.Context(), target))
	remote := connection(f.client.ns.dialAndExchange(t, "tcp", service, 700), me, f.farAt, f.far.row.Identity)
	arrived := remote.arrived()
	arrived.source = f.far.aliasAddr(f.client, remote.source)
	arrived.destination = netip.AddrPortFrom(f.far.addr(), 7080)
	local.service, remote.service = service, service

	east := f.east.allFlowEvents(t)
	west := f.west.allFlowEvents(t)
	east.expectTCP(t, local, fullLifecycle, 500, 500)
	east.expectTCP(t, local.arrived(), fullLifecycle, 500, 500)
	east.expectTCP(t, remote, fullLifecycle, 700, 700)
	west.expectTCP(t, arrived, fullLifecycle, 700, 700)
	if first := east[0]; time.Since(first.Time).Abs() > packetTimeout ||
		first.Time.Sub(first.Began).Abs() > packetTimeout {
		t.Errorf("an event is from %s, and its connection from %s", first.Time, first.Began)
	}

	// "clustermesh flows" has each connection once.
	counted, err := f.east.dp.Flows()
	must(t, err)
	got := map[identity.Number]uint64{}
	for _, c := range counted {
		if c.From == me && c.Port == 7080 {
			got[c.To] += c.Count
		}
	}
	if len(got) != 2 || got[local.to] != 1 || got[remote.to] != 1 {
		t.Errorf("the client's connections by destination are %v, want one to %d and one to %d",
			got, local.to, remote.to)
	}
}

func (f flowMesh) testFragments(t *testing.T) {
	conn := f.client.ns.dialAndExchange(t, "udp", f.farAt, 4000)
	header := headerLen(f.client.addr())
	if f.client.addr().Is6() {
		header += 8
	}
	size := uint64(3*header + 8 + 4000)
	f.east.allFlowEvents(t).expectCounts(t, connection(conn, f.client.row.Identity, f.farAt, f.far.row.Identity),
		fullLifecycle,
		datapath.FlowCounts{Packets: 3, Bytes: size, ReplyPackets: 3, ReplyBytes: size})
}

func (f flowMesh) testDNS(t *testing.T) {
	at := f.near.echoAt(t, 53)
	conn := f.client.ns.mustDial(t, "udp", at)
	long := strings.Repeat("0123456789", 60)
	for _, message := range []string{"first", long} {
		_, err := io.WriteString(conn, message)
		must(t, err)
		_, err = conn.Read(make([]byte, len(message)))
		must(t, err)
	}
	// One packet with two datagrams, as GRO makes them.
	merged := f.client.ns.mustDial(t, "udp", at)
	raw, err := merged.(*net.UDPConn).SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) { must(t, unix.SetsockoptInt(int(fd), unix.SOL_UDP, unix.UDP_SEGMENT, 4)) }))
	_, err = io.WriteString(merged, "AAAAA")
	must(t, err)
	for range 2 {
		_, err = merged.Read(make([]byte, 4))
		must(t, err)
	}
	end := connection(conn, f.client.row.Identity, at, f.near.row.Identity)
	all := f.east.allFlowEvents(t)
	all.expect(t, end, "opened dns established dns dns dns closed")
	all.expect(t, end.arrived(), fullLifecycle)
	var got []string
	for _, e := range all {
		if e.Kind == datapath.FlowDNS {
			got = append(got, fmt.Sprint(e.Response, " ", string(e.DNS)))
		}
	}
	if want := []string{
		"false first", "true first", "false " + long[:512], "true " + long[:512],
		"false AAAA", "false A", "true AAAA", "true A",
	}; !slices.Equal(got, want) {
		t.Errorf("the messages are %q, want %q", got, want)
	}
}

func (f flowMesh) testHost(t *testing.T) {
	host := netip.AddrPortFrom(f.east.row.Address, 7001)
	f.east.ns.do(t, func() { serveEcho(t, host) })
	toHost := connection(f.client.ns.dialAndExchange(t, "tcp", host, 10), f.client.row.Identity, host, identity.Host)
	toNear := connection(f.east.ns.dialAndExchange(t, "tcp", f.nearAt, 20), identity.Host, f.nearAt,
		f.near.row.Identity)
	toFar := connection(f.east.ns.dialAndExchange(t, "tcp", f.farAt, 30), identity.Host, f.farAt, f.far.row.Identity)
	all := f.east.allFlowEvents(t)
	all.expectTCP(t, toHost, fullLifecycle, 10, 10)
	all.expectTCP(t, toNear.arrived(), fullLifecycle, 20, 20)
	all.expectTCP(t, toFar, fullLifecycle, 30, 30)
}

// testOlder turns flows off, connects, and turns them on.
func (f flowMesh) testOlder(t *testing.T) {
	on, err := f.east.dp.Memory()
	must(t, err)
	f.east.config.DisableFlows = true
	f.east.restart()
	conn := f.client.ns.mustDial(t, "tcp", f.nearAt)
	exchange(t, conn, 1)
	off, err := f.east.dp.Memory()
	must(t, err)
	if saved := on - off; saved < 3e6 || saved > 7e6 { // Linux 6.1 only estimates.
		t.Errorf("the maps take %d bytes with flows and %d without, want about 6 MB less", on, off)
	}
	if err := f.east.dp.ReadFlows(t.Context(), nil); err != datapath.ErrFlowsDisabled {
		t.Errorf("reading disabled flows: %v", err)
	}
	f.east.config.DisableFlows = false
	f.east.restart()
	exchangeAndClose(t, conn, 100)
	all := slices.DeleteFunc(f.east.allFlowEvents(t), func(e datapath.FlowEvent) bool {
		return e.Kind == datapath.FlowUpdated
	})
	end := connection(conn, f.client.row.Identity, f.nearAt, f.near.row.Identity)
	all.expect(t, end, "closed")
	all.expect(t, end.arrived(), "closed")
}

func (f flowMesh) testPolicy(t *testing.T) {
	f.near.restrict(t, f.client, 2) // to TCP ports 7001 and 7002
	at := f.near.echoAt(t, 7002)
	me := f.client.row.Identity
	server := f.near.row.Identity
	allowed := connection(f.client.ns.dialAndExchange(t, "tcp", at, 10), me, at, server)
	probe := connection(f.east.ns.dialAndExchange(t, "tcp", f.nearAt, 20), identity.Host, f.nearAt, server)
	inbound := f.client.ns.mustDial(t, "udp", f.nearAt)
	outbound := f.near.ns.mustDial(t, "udp", f.farAt)
	before := f.east.drops(datapath.DropPolicy)
	for range 3 {
		inbound.Write([]byte("?"))
		outbound.Write([]byte("?"))
	}
	testenv.Eventually(t, "six packets are denied", func() bool {
		return f.east.drops(datapath.DropPolicy) == before+6
	})

	all := f.east.allFlowEvents(t)
	all.expectTCP(t, allowed, fullLifecycle, 10, 10)
	all.expectTCP(t, allowed.arrived(), "allowed "+fullLifecycle, 10, 10)
	all.expectTCP(t, probe.arrived(), "allowed "+fullLifecycle, 20, 20)
	denied := connection(inbound, me, f.nearAt, server)
	all.expect(t, denied, "opened closed")
	all.expect(t, denied.arrived(), "denied")
	all.expect(t, connection(outbound, server, f.farAt, f.far.row.Identity), "denied")
}

func TestFlowsFromOutsideAndThroughTheProxy(t *testing.T) {
	t.Parallel()
	m := newEncryptedMesh(t, 1, 2)
	m.learnRanges()
	n := m.nodes[0]
	outsider := newClient(t, m)
	client := n.addPod(300)
	near := n.addPod(301)
	far := m.nodes[1].addPod(302)
	nearAt := near.echoAt(t, 7080)
	farAt := far.echoAt(t, 7080)

	t.Run("probes", n.testProbesAreNoDrops)

	n.openOutside(n.nodePort(), true, near)
	local := connection(outsider.ns.dialAndExchange(t, "tcp", n.nodePort(), 10), identity.World, nearAt,
		near.row.Identity).arrived()
	local.service = n.nodePort()
	n.allFlowEvents(t).expectTCP(t, local, fullLifecycle, 10, 10)

	other := netip.AddrPortFrom(n.row.Address, nodePort+1)
	n.openOutside(other, false, far)
	front := connection(outsider.ns.dialAndExchange(t, "tcp", other, 20), identity.World, other,
		identity.Host).arrived()
	front.service = other
	there := m.nodes[1].allFlowEvents(t)
	if len(there) == 0 {
		t.Fatal("the backend's node has no events")
	}
	back := flowEnd{
		protocol: unix.IPPROTO_TCP, source: netip.AddrPortFrom(n.podSide(), there[0].Source.Port()),
		from:        identity.World,
		destination: farAt, to: far.row.Identity, encrypted: true,
	}
	there.expectTCP(t, back.arrived(), fullLifecycle, 20, 20)
	back.service = other
	all := n.allFlowEvents(t)
	all.expectTCP(t, front, fullLifecycle, 20, 20)
	all.expectTCP(t, back, fullLifecycle, 20, 20)

	addresses := n.proxied()
	n.openShop(lb.AffinityNone, far)
	n.setFrontend(addresses, n.l7Shop())
	must(t, n.dp.Proxy().Set(n.listenL7()))
	conn := client.ns.mustDial(t, "tcp", n.shop())
	greeting, err := io.ReadAll(conn)
	must(t, err)
	conn.Close()
	proxied := connection(conn, client.row.Identity, n.shop(), identity.Unknown)
	proxied.service = n.shop()
	proxied.redirected = true
	var upstream []flowEnd
	for backend, at := range map[*pod]netip.AddrPort{near: nearAt, far: farAt} {
		conn, err := n.dialAs(t, client.row.Identity, at)
		if err != nil {
			t.Fatal(err)
		}
		end := connection(exchangeAndClose(t, conn, 30), client.row.Identity, at, backend.row.Identity)
		end.ingress = backend == near
		end.encrypted = backend == far
		upstream = append(upstream, end)
	}
	all = n.allFlowEvents(t)
	all.expectTCP(t, proxied, fullLifecycle, 0, len(greeting))
	for _, end := range upstream {
		all.expectTCP(t, end, fullLifecycle, 30, 30)
	}
}

// The guard drops unencrypted VXLAN. Only a probe in it is no flow.
func (n *node) testProbesAreNoDrops(t *testing.T) {
	outer := packet{src: n.mesh.options.underlayAddress(9, 9), dst: n.row.Address, srcPort: 50000, dstPort: 4789}
	before := n.drops(datapath.DropCleartext)
	for _, port := range []uint16{8473, 80} {
		outer.payload = vxlan(1, packet{src: n.inRange(1), dst: n.inRange(2), srcPort: 40000, dstPort: port}.bytes())
		n.run(n.dp.GuardPrograms()[1], outer.bytes(), skBuff{})
	}
	all := n.allFlowEvents(t)
	if dropped := n.drops(datapath.DropCleartext) - before; dropped != 2 || len(all) != 1 ||
		all[0].Reason != datapath.DropCleartext {
		t.Errorf("%d packets are dropped, want 2 with one event:\n%s", dropped, all)
	}
}

func TestChainedFlows(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{chained: true}, 1, 2)
	n := m.nodes[0]
	client := n.addChainedPod(300)
	near := n.addChainedPod(301)
	far := m.nodes[1].addChainedPod(302)
	nearAt := near.echo()
	farAt := far.echo()
	local := connection(client.ns.dialAndExchange(t, "tcp", nearAt, 10), client.row.Identity, nearAt, near.row.Identity)
	remote := connection(client.ns.dialAndExchange(t, "tcp", farAt, 20), client.row.Identity, farAt, far.row.Identity)
	all := n.allFlowEvents(t)
	all.expectTCP(t, local, fullLifecycle, 10, 10)
	all.expectTCP(t, local.arrived(), fullLifecycle, 10, 10)
	all.expectTCP(t, remote, fullLifecycle, 20, 20)
	m.nodes[1].allFlowEvents(t).expectTCP(t, remote.arrived(), fullLifecycle, 20, 20)
}
