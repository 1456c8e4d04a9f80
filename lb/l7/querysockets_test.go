package l7

import (
	"net"
	"net/netip"
	"testing"
	"time"
)

func TestQuerySocketsAreReusedWhileClean(t *testing.T) {
	var pool querySockets
	defer pool.closeIdle()
	source := netip.MustParseAddr("127.0.0.1")
	dials := 0
	// query asks a new server, which responds with its own address.
	query := func(responses int) {
		t.Helper()
		server, err := net.ListenUDP("udp4", &net.UDPAddr{IP: source.AsSlice()})
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		at := server.LocalAddr().(*net.UDPAddr).AddrPort()
		conn, err := pool.connect(source, at, func() (net.Conn, error) {
			dials++
			return net.Dial("udp", at.String())
		})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		defer conn.SetDeadline(time.Now()) // It must not outlive the query.
		if _, err := conn.Write([]byte("?")); err != nil {
			t.Fatal(err)
		}
		conn.SetDeadline(time.Now().Add(time.Minute))
		server.SetDeadline(time.Now().Add(time.Minute))
		buffer := make([]byte, 64)
		_, from, err := server.ReadFromUDPAddrPort(buffer)
		if err != nil {
			t.Fatal(err)
		}
		if responses == 0 {
			return
		}
		for range responses {
			server.WriteToUDPAddrPort([]byte(at.String()), from)
		}
		if n, err := conn.Read(buffer); err != nil || string(buffer[:n]) != at.String() {
			t.Fatalf("a query to %s got %q, %v", at, buffer[:n], err)
		}
	}
	query(1)
	query(1)
	query(0)
	if dials != 1 {
		t.Errorf("three queries in a row opened %d sockets, want 1", dials)
	}
	query(2)
	if dials != 2 {
		t.Error("the socket of an unanswered query was reused")
	}
	query(1) // It must not get the previous server's duplicate.
}
