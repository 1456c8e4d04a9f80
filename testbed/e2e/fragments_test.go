package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

const jumboMTU = 9001

// A path that fragments limits the packets to a peer, like one that drops them. The
// router also sends ICMP errors, whose MTU the kernel would keep for ten minutes.
func TestFragmentingPath(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Tools(t, "nft", "curl")
	for name, c := range map[string]struct {
		options testbed.Options
		oneWay  bool
		limit   int
	}{
		"WireGuard":      {limit: 1390},
		"WireGuard IPv6": {options: testbed.Options{Underlay: testbed.UnderlayIPv6}, limit: 1358},
		"one way":        {oneWay: true, limit: 1390},
		"public IPs":     {options: testbed.Options{NAT: testbed.NATOneToOne}, oneWay: true, limit: 1390},
		"VXLAN":          {options: testbed.Options{Encryption: identity.EncryptOff}, limit: 1450},
		"VXLAN IPv6":     {options: testbed.Options{Encryption: identity.EncryptOff, Underlay: testbed.UnderlayIPv6}, limit: 1430},
	} {
		t.Run(name, func(t *testing.T) {
			parallel(t)
			c.options.Links = testbed.Links{MTU: jumboMTU, Checksums: true}
			exerciseFragmentingPath(apartWith(t, c.options), c.oneWay, c.limit)
		})
	}
}

func exerciseFragmentingPath(m *mesh, oneWay bool, limit int) {
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.connect("east", "west")
	m.talk(east, west)
	full := m.waitLimit(0)
	if full < jumboMTU-150 {
		m.Fatalf("on an underlay of %d the MTU is %d", jumboMTU, full)
	}

	// The connections are older than the limit, so their MSS is too large.
	load := m.echo(east, west, newMarker())
	m.inject(m.bed.SetPathMTU(m.Context(), testbed.PathMTU{A: "east", B: "west", Size: 1500, OneWay: oneWay, Fragment: true}))
	m.waitLimit(limit)
	m.wantPrinted(m.command("east/node1", "clustermesh", "peers", "west"), fmt.Sprintf("reduced to %d bytes", limit))
	m.wantFewFragments(load)

	m.inject(m.bed.HealAll(m.Context()))
	if now := m.waitLimit(0); now != full {
		m.Errorf("the MTU has risen to %d, want %d", now, full)
	}
	load.stop()
}

// waitLimit waits until east and west limit their packets to each other to a size,
// or with 0, until neither does. It returns east's MTU.
func (m *mesh) waitLimit(limit int) (mtu int) {
	m.Helper()
	m.eventually(fmt.Sprint("the clusters have the limit ", limit), func() string {
		for _, pair := range [][2]string{{"west", "east"}, {"east", "west"}} {
			path := m.peerOf(pair[0], pair[1]).Out
			if path.Narrowed != (limit > 0) || path.MTU == 0 || (limit > 0 && path.MTU != limit) {
				return fmt.Sprintf("%s has %+v", pair[0], path)
			}
			mtu = path.MTU
		}
		return ""
	})
	return mtu
}

// wantFewFragments waits until 4 MiB have been echoed without a fragment. Only the
// probes that try the full size again make any, every few seconds.
func (m *mesh) wantFewFragments(load *echoes) {
	m.Helper()
	bytes := load.bytes.Load()
	fragments := m.reassembled()
	m.eventually("a transfer makes no fragments", func() string {
		if now := m.reassembled(); now != fragments {
			bytes = load.bytes.Load()
			fragments = now
		}
		if whole := load.bytes.Load() - bytes; whole < 4<<20 {
			return fmt.Sprintf("%d bytes since the last of %d fragments", whole, fragments)
		}
		return ""
	})
}

// reassembled returns the number of fragments that the two clusters' nodes have received.
func (m *mesh) reassembled() (fragments int) {
	for _, cluster := range []string{"east", "west"} {
		var v4, v6 []byte
		m.inject(host.InNS(m.bed.Internals().NodeNS(cluster, "node1"), func() (err error) {
			if v4, err = os.ReadFile("/proc/thread-self/net/snmp"); err != nil {
				return err
			}
			v6, err = os.ReadFile("/proc/thread-self/net/snmp6")
			return err
		}))

		lines := strings.Split(string(v4), "\n")
		names := strings.Fields(lines[0])
		values := strings.Fields(lines[1])
		for line := range strings.Lines(string(v6)) {
			fields := strings.Fields(line)
			names = append(names, fields[0])
			values = append(values, fields[1])
		}
		for i, name := range names {
			if strings.HasSuffix(name, "ReasmReqds") {
				n, err := strconv.Atoi(values[i])
				m.inject(err)
				fragments += n
			}
		}
	}
	return fragments
}

// The node itself fragments if its route has an MTU.
func TestRouteWithAnMTU(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	m := apartWith(t, testbed.Options{})
	east := m.server("east", "node1", "shop")
	west := m.server("west", "node1", "shop")
	m.connect("east", "west")
	m.talk(east, west)

	route := []string{m.clusterState("west").Nodes[0].Address.String(), "dev", "eth0", "mtu", "1300"}
	m.command("east/node1", append([]string{"ip", "route", "add"}, route...)...)
	m.waitLimit(1182)
	load := m.echo(east, west, newMarker())
	m.wantFewFragments(load)
	load.stop()
	m.talk(east, west) // IPv6 too, although it needs more than the limit

	m.command("east/node1", append([]string{"ip", "route", "del"}, route...)...)
	m.waitLimit(0)
}

// Within a cluster too, the MTU follows a path that drops or fragments large packets. Its tunnel
// is not encrypted here, so it has larger packets than those to peers.
func TestNarrowPathWithinACluster(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Clusters: []string{"east"}, Encryption: identity.EncryptInterCluster})}
	idle := []string{"sleep", "infinity"}
	m.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: "near", Command: idle})
	far := m.pod(testbed.PodSpec{Cluster: "east", Node: "node2", Name: "far", Command: idle})
	from := m.bed.Internals().PodNS("east", "near")
	to := m.bed.Internals().PodNS("east", "far")

	for i, fragment := range []bool{false, true} {
		m.inject(m.bed.SetPathMTU(t.Context(), testbed.PathMTU{A: "east/node1", B: "east/node2", Size: 1460, Fragment: fragment}))
		upload := m.transfer(from, to, netip.AddrPortFrom(far.Address, uint16(7000+i)))

		var received int64
		m.eventually("300 kB arrive", func() string {
			n, _, err := upload.look()
			received += n
			if received < 300_000 {
				return fmt.Sprint(received, " bytes have arrived; error: ", err)
			}
			return ""
		})
		m.waitPrinted("east/node1", "the MTU within this cluster is reduced to 1410 bytes", "status", "--verbose")
		upload.end()

		m.inject(m.bed.HealAll(t.Context()))
		m.eventually("the full MTU returns", func() string {
			if status := m.command("east/node1", "clustermesh", "status", "--verbose"); strings.Contains(status, "is reduced") {
				return status
			}
			return ""
		})
	}
}
