package probe

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"testing"

	"causeway/internal/dev/testenv/port"
)

func serve(t *testing.T) (tcp, udp netip.AddrPort) {
	packets, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- Serve(ctx, "a", packets, l) }()
	t.Cleanup(func() {
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return netip.MustParseAddrPort(l.Addr().String()), netip.MustParseAddrPort(packets.LocalAddr().String())
}

func TestProbes(t *testing.T) {
	tcp, udp := serve(t)
	a := []string{"a"}
	for _, tt := range []struct {
		Probe
		want string
	}{
		{Probe{Kind: TCP, Address: tcp, Servers: a, Source: tcp.Addr()}, ""},
		{Probe{Kind: UDP, Address: udp, Servers: a, Source: tcp.Addr()}, ""},
		{Probe{Kind: LargeTCP, Address: tcp, Servers: a}, ""},
		{Probe{Kind: LargeUDP, Address: udp, Servers: a}, ""},
		{Probe{Kind: TCP, Address: tcp, Servers: []string{"b"}}, `came from "a"`},
		{Probe{Kind: UDP, Address: udp, Servers: []string{"a", "b"}}, "requests reached b"},
		{Probe{Kind: TCP, Address: tcp, Servers: a, Source: netip.MustParseAddr("192.0.2.1")}, "source address 127.0.0.1"},
		{Probe{Kind: L7, Address: tcp, Servers: a}, "bypassed the L7 proxy"},
		{Probe{Kind: "new"}, "does not know"},
	} {
		got := Batch{Probes: []Probe{tt.Probe}}.Run(t.Context())[0].Error
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

func TestDeniedIsNotAnOutage(t *testing.T) {
	open, _ := serve(t)
	closed := netip.MustParseAddrPort(port.Reserve(t))
	denied := func(to, control netip.AddrPort) error {
		return Probe{Address: to, Servers: []string{"a"}}.denied(t.Context(), control.Port())
	}
	if err := denied(closed, open); err != nil {
		t.Errorf("a closed port beside an open one: %v", err)
	}
	if denied(open, open) == nil {
		t.Error("an open port counts as denied")
	}
	if denied(closed, closed) == nil {
		t.Error("a server that is down counts as denied")
	}
}
