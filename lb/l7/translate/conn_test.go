package translate

import (
	"io"
	"net"
	"testing"
)

// net/http reads a new connection twice: for HTTP/2's preface, and then for a
// request. Data that arrives after the first read found nothing belongs to the
// next server.
func TestRestingConnectionIsNotRead(t *testing.T) {
	l := listen(t)
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	c, got := &conn{Conn: accepted}, make([]byte, 3)
	c.idle.Store(true)
	if _, err := c.Read(got); err != io.EOF || !c.parked {
		t.Fatalf("a client that is silent: %v, resting %v", err, c.parked)
	}
	io.WriteString(client, "GET")
	if n, err := c.Read(got); n != 0 || err != io.EOF {
		t.Fatalf("a server that is done has read %q, %v", got[:n], err)
	}
	if _, err := io.ReadFull(accepted, got); err != nil || string(got) != "GET" {
		t.Errorf("the next one reads %q, %v", got, err)
	}
}
