package routed

import (
	"io"
	"net"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/lb/l7/exchange"
)

// The race detector makes sync.Pool drop objects, and this area runs without it.
func TestHTTP1RequestsDoNotAllocate(t *testing.T) {
	testenv.Release(t, testenv.Large)
	r := newRig(t, pair{})
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	r.addTarget(web, l.Addr().String())
	r.plan(func(p *exchange.Plan) {
		p.Path = append(p.Path, "/new"...)
		p.Request = append(p.Request, edits[0])
		p.Response = append(p.Response, edits[0])
	})
	request := []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	response := []byte("HTTP/1.1 204 No Content\r\n\r\n")
	client := r.connect()
	buffer := make([]byte, 1000)
	var backend net.Conn
	// The average is rounded down, which hides the connection's own allocations.
	allocations := testing.AllocsPerRun(500, func() {
		must(client.Write(request))
		if backend == nil {
			backend = must(l.Accept())
			t.Cleanup(func() { backend.Close() })
		}
		must(backend.Read(buffer))
		must(backend.Write(response))
		must(io.ReadAtLeast(client, buffer, len(response)))
		<-r.records
	})
	r.equal("allocations per request", allocations, "0")
}
