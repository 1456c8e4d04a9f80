package delay

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const ms = time.Millisecond

var (
	east, east6 = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")
	west, west6 = netip.MustParseAddr("192.0.2.2"), netip.MustParseAddr("2001:db8::2")
)

func link(shape Shape) []Link {
	return []Link{{Name: "link", A: []netip.Addr{east, east6}, B: []netip.Addr{west, west6}, Shape: shape}}
}

func newSchedule(shape Shape) *schedule {
	s := &schedule{random: rand.New(rand.NewPCG(1, 2))}
	s.configure(link(shape))
	return s
}

// packet returns a frame with an IP packet of size bytes that ends with id.
func packet(from, to netip.Addr, protocol uint8, size, id int) []byte {
	data := make([]byte, ethernetHeader+size)
	ip := data[ethernetHeader:]
	if from.Is4() {
		binary.BigEndian.PutUint16(data[12:], unix.ETH_P_IP)
		ip[9] = protocol
		copy(ip[12:], append(from.AsSlice(), to.AsSlice()...))
	} else {
		binary.BigEndian.PutUint16(data[12:], unix.ETH_P_IPV6)
		ip[6] = protocol
		copy(ip[8:], append(from.AsSlice(), to.AsSlice()...))
	}
	binary.BigEndian.PutUint32(data[len(data)-4:], uint32(id))
	return data
}

func udp(id int) []byte { return packet(east, west, unix.IPPROTO_UDP, 1250, id) }

type arrival struct {
	id int
	at time.Duration
}

func drain(t *testing.T, s *schedule) (all []arrival) {
	t.Helper()
	for at, ok := s.next(); ok; at, ok = s.next() {
		if s.pop(at-1) != nil {
			t.Fatalf("a frame due at %v arrived early", at)
		}
		data := s.pop(at)
		all = append(all, arrival{int(binary.BigEndian.Uint32(data[len(data)-4:])), at})
	}
	if s.held != 0 {
		t.Errorf("%d bytes are held without any frames", s.held)
	}
	return all
}

func wantArrivals(t *testing.T, s *schedule, want ...arrival) {
	t.Helper()
	if got := drain(t, s); !slices.Equal(got, want) {
		t.Errorf("arrivals are %v, want %v", got, want)
	}
}

func TestRateLimitQueuesThenDrops(t *testing.T) {
	// Each packet takes 10 ms, and three fit.
	s := newSchedule(Shape{Delay: 40 * ms, Rate: 1e6, Queue: 4000})
	for id := range 5 {
		s.push(0, udp(id))
	}
	s.push(1*ms, packet(west6, east6, unix.IPPROTO_UDP, 1250, 5)) // the other direction is idle
	s.push(10*ms, udp(6))
	s.push(time.Second, udp(7)) // idle time earns no credit
	wantArrivals(t, s, arrival{0, 50 * ms}, arrival{5, 51 * ms}, arrival{1, 60 * ms}, arrival{2, 70 * ms},
		arrival{6, 80 * ms}, arrival{7, 1050 * ms})
	if got := s.links["link"][0].Counters; got != (Counters{Carried: 5, Overflowed: 2}) {
		t.Errorf("counters are %+v", got)
	}
}

func TestJitterKeepsOrder(t *testing.T) {
	for _, gap := range []time.Duration{ms / 10, 100 * ms} {
		s := newSchedule(Shape{Delay: 40 * ms, Jitter: 10 * ms})
		for id := range 1000 {
			s.push(time.Duration(id)*gap, udp(id))
		}
		var latencies []time.Duration
		for i, a := range drain(t, s) {
			if a.id != i {
				t.Fatalf("packet %d arrived in position %d", a.id, i)
			}
			latencies = append(latencies, a.at-time.Duration(i)*gap)
		}
		low := slices.Min(latencies)
		high := slices.Max(latencies)
		if len(latencies) != 1000 || low < 30*ms || high > 50*ms || high < 49*ms || (gap > 20*ms && low > 31*ms) {
			t.Errorf("%v apart, %d packets took %v to %v", gap, len(latencies), low, high)
		}
	}
}

func TestLossAppliesToEachDirection(t *testing.T) {
	s := newSchedule(Shape{Loss: 0.05})
	for range 10_000 {
		s.push(0, packet(east, west, unix.IPPROTO_TCP, 60, 0))
		s.push(0, packet(west, east, unix.IPPROTO_TCP, 60, 1))
	}
	var arrived [2]uint64
	for _, a := range drain(t, s) {
		arrived[a.id]++
	}
	for i, n := range arrived {
		if lost := s.links["link"][i].Lost; lost < 400 || lost > 600 || n+lost != 10_000 {
			t.Errorf("direction %d: %d arrived and %d were lost", i, n, lost)
		}
	}
}

func TestOtherProtocolsAreOnlyDelayed(t *testing.T) {
	s := newSchedule(Shape{Delay: 40 * ms, Rate: 1e6, Protocol: unix.IPPROTO_UDP})
	s.push(0, udp(0))
	s.push(0, packet(east, west, unix.IPPROTO_TCP, 1250, 1))
	s.configure(link(Shape{Delay: 40 * ms, Loss: 1, Protocol: unix.IPPROTO_UDP}))
	fragment := packet(east6, west6, unix.IPPROTO_FRAGMENT, 1250, 2)
	fragment[ethernetHeader+40] = unix.IPPROTO_UDP
	s.push(0, fragment)
	s.push(0, packet(east6, west6, unix.IPPROTO_TCP, 1250, 3))
	wantArrivals(t, s, arrival{1, 40 * ms}, arrival{3, 40 * ms}, arrival{0, 50 * ms})
}

func TestChangesKeepFramesInFlight(t *testing.T) {
	s := newSchedule(Shape{Delay: 300 * ms})
	s.push(0, udp(0))
	s.configure(link(Shape{Delay: 10 * ms}))
	s.push(ms, udp(1))
	s.configure(nil)
	s.push(2*ms, udp(2))
	wantArrivals(t, s, arrival{2, 2 * ms}, arrival{0, 300 * ms}, arrival{1, 300 * ms})
}

func TestFloodedAndTruncatedFramesAreDropped(t *testing.T) {
	s := newSchedule(Shape{})
	multicast := udp(0)
	multicast[0] = 1
	for _, data := range [][]byte{multicast, nil, udp(1)[:30], packet(east6, west6, 0, 60, 2)[:50], make([]byte, 60)} {
		s.push(0, data)
	}
	wantArrivals(t, s)
}
