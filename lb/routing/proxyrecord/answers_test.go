package proxyrecord

import (
	"net/netip"
	"testing"
	"time"
)

// The agent is woken for each answer that teaches it a name, and for no other.
func TestOnlyNewAnswersAreUrgent(t *testing.T) {
	b := NewBuffer()
	start := time.Now()
	for i, c := range []struct {
		pod, name, ip string
		after         time.Duration
		urgent        bool
	}{
		{"10.0.0.1", "a.example.", "192.0.2.1", 0, true},
		{"10.0.0.1", "a.example.", "192.0.2.1", 0, false},
		{"10.0.0.1", "b.example.", "192.0.2.1", 0, true},
		{"10.0.0.1", "b.example.", "192.0.2.2", 0, true},
		{"10.0.0.2", "b.example.", "192.0.2.2", 0, true},
		{"10.0.0.2", "b.example.", "192.0.2.2", time.Second, false},
		{"10.0.0.2", "b.example.", "192.0.2.2", 2 * answerLifetime, true},
	} {
		b.Add(&Record{
			Protocol: DNSOverUDP, End: start.Add(c.after), Client: netip.AddrPortFrom(netip.MustParseAddr(c.pod), 0),
			Host: []byte(c.name), IPs: []netip.Addr{netip.MustParseAddr(c.ip)},
		})
		if urgent := len(b.urgent) > 0; urgent != c.urgent {
			t.Fatalf("answer %d: urgent is %v, want %v", i, urgent, c.urgent)
		} else if urgent {
			<-b.urgent
		}
	}
}
