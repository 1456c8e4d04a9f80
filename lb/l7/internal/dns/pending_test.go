package dns

import (
	"net"
	"net/netip"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// ignoredName gets no response from the fixture's server.
const ignoredName = "dead.good.example."

// pod returns a client at 127.0.0.n.
func (f *fixture) pod(t *testing.T, n byte) *dns.Conn {
	// The port is fixed, so concurrent test processes need different addresses.
	at := netip.AddrFrom4([4]byte{127, 53, byte(os.Getpid() >> 8), byte(os.Getpid())})
	check(t, f.Listen(t.Context(), []netip.Addr{at}))
	c, err := net.DialUDP("udp", &net.UDPAddr{IP: net.IP{127, 0, 0, n}},
		net.UDPAddrFromAddrPort(netip.AddrPortFrom(at, policy.DetourPort)))
	check(t, err)
	c.SetDeadline(time.Now().Add(time.Minute))
	t.Cleanup(func() { c.Close() })
	return &dns.Conn{Conn: c}
}

// leavePending sends n queries, with IDs from 0, and waits until the server has them.
func (f *fixture) leavePending(t *testing.T, c *dns.Conn, n int) {
	before := int(f.forwarded.Load())
	for id := range n {
		query := new(dns.Msg).SetQuestion(ignoredName, dns.TypeA)
		query.Id = uint16(id)
		check(t, c.WriteMsg(query))
		if id%50 == 0 || id == n-1 { // before a socket's buffer overflows
			testenv.Eventually(t, "the server has the queries", func() bool { return int(f.forwarded.Load()) > before+id })
		}
	}
}

func resolves(t *testing.T, c *dns.Conn) {
	t.Helper()
	check(t, c.WriteMsg(new(dns.Msg).SetQuestion("www.good.example.", dns.TypeA)))
	m, err := c.ReadMsg()
	check(t, err)
	checkResponse(t, m)
}

// abort is Close without the wait for responses.
func (f *fixture) abort() {
	f.dialed.Range(func(c, _ any) bool { c.(net.Conn).Close(); return true })
	f.Close()
}

func TestUnansweredZoneLeavesOtherNamesAlone(t *testing.T) {
	f := newFixture(t)
	defer f.abort()
	c := f.pod(t, 2)
	f.leavePending(t, c, 2000)
	resolves(t, c)
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	if m.HeapAlloc > 2000*(16<<10) || f.Usage().Lost > 0 {
		t.Errorf("the queries take %d bytes, and the usage is %+v", m.HeapAlloc, f.Usage())
	}
}

func TestHeaviestPodLosesItsOldestQuery(t *testing.T) {
	f := newFixture(t)
	f.MaxPending = 105
	defer f.abort()
	heavy := f.pod(t, 2)
	f.leavePending(t, f.pod(t, 3), 5)
	f.leavePending(t, heavy, 80)
	resolves(t, f.pod(t, 2))
	m, err := heavy.ReadMsg()
	check(t, err)
	if m.Id != 0 || m.Rcode != dns.RcodeServerFailure {
		t.Errorf("want SERVFAIL for the first query, got %v", m)
	}
	resolves(t, f.pod(t, 3))
	if u := f.Usage(); u.Lost != 1 || u.Heaviest.String() != "127.0.0.2" {
		t.Errorf("the usage is %+v", u)
	}
}
