package testbed

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"testing"
	"time"

	"causeway/internal/dev/testenv/port"
)

// On a busy machine a request may come, or be read, long after its connection.
func TestServeDrainsAcceptedConnections(t *testing.T) {
	ctx, end := context.WithCancel(t.Context())
	defer end()
	clients := make(chan net.Conn, 50)
	ended := make(chan error, 1)
	at := port.Reserve(t) // or another test might listen there once it is closed
	go func() {
		ended <- serveAndDrain(ctx, "east/shop", at, time.Minute, func(net.Addr) {
			defer close(clients)
			for range cap(clients) {
				if conn, err := net.Dial("tcp", at); err == nil {
					clients <- conn
				}
			}
			end()
		})
	}()
	var waiting []net.Conn
	for conn := range clients {
		t.Cleanup(func() { conn.Close() })
		waiting = append(waiting, conn)
	}
	if len(waiting) != cap(clients) {
		t.Fatalf("%d of %d clients have connected", len(waiting), cap(clients))
	}
	// Send the requests once the server has stopped accepting connections.
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		conn, err := net.Dial("tcp", at)
		if err != nil {
			break
		}
		conn.Close()
		if time.Since(began) > time.Minute {
			t.Fatal("it still takes connections")
		}
	}
	for i, conn := range waiting {
		fmt.Fprint(conn, "GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
		answer, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil || answer.Header.Get(ServedByHeader) != "east/shop" {
			t.Fatalf("client %d got %v, %v", i, answer, err)
		}
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
