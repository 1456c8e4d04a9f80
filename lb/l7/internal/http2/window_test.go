package http2

import (
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"causeway/lb/l7/exchange"
)

// A backend 20 ms away fills its window until that reaches 8 MiB. The client
// reads everything but has small windows, like gRPC's. The next response may
// start with the large window.
func TestFarBackendsMaySendMore(t *testing.T) {
	const enough = 8 << 20
	var limit atomic.Int64
	first := true
	backend := scriptedBackend(t, func(r *raw, id uint32) {
		r.WriteSettingsAck()
		r.respond(id, false, ":status", "200")
		conn := backendWindow
		stream := defaultWindow
		for stream < enough {
			if n := min(conn, stream, maxFrame); n > 0 && first {
				if r.WriteData(id, false, make([]byte, n)) != nil {
					return
				}
				conn -= n
				stream -= n
				continue
			}
			f, err := r.ReadFrame()
			if err != nil {
				return
			}
			if w, ok := f.(*http2.WindowUpdateFrame); ok && w.StreamID == id {
				stream += int(w.Increment)
				limit.Store(max(limit.Load(), int64(stream)))
			}
		}
		first = false
		r.WriteData(id, true, nil)
	})
	// At this RTT, the largest window is twice the required one.
	p := newProxy(t, nil, delayRelay(t, backend, 25*time.Millisecond))
	transport := &http.Transport{Protocols: new(http.Protocols),
		HTTP2: &http.HTTP2Config{
			MaxReceiveBufferPerStream: defaultWindow, MaxReceiveBufferPerConnection: defaultWindow,
		}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	client := &http.Client{Transport: transport, Timeout: 2 * time.Minute}
	for _, which := range []string{"first", "second"} {
		answer, err := client.Get("http://" + p.address)
		if err != nil {
			t.Fatal(err)
		}
		n, err := io.Copy(io.Discard, answer.Body)
		answer.Body.Close()
		if err != nil {
			t.Fatalf("%s answer: after %d MiB the backend may send %d bytes: %v", which, n>>20, limit.Swap(0), err)
		}
	}
	transport.CloseIdleConnections()
	for late := time.After(time.Minute); extraTotal.Load() != 0; {
		select {
		case <-late:
			t.Fatalf("%d bytes of the bound for all clients are not given back", extraTotal.Load())
		case <-time.After(time.Millisecond):
		}
	}
}

// More streams grow their windows than the budgets allow.
func TestWindowsStayWithinTheirBounds(t *testing.T) {
	limits := exchange.DefaultLimits()
	var clients []*client
	var streams []*stream
	for range 2 * maxExtraTotal / maxExtraPerClient {
		c := &client{limits: &limits}
		clients = append(clients, c)
		for range 4 {
			streams = append(streams, &stream{c: c})
		}
	}
	for range 20 {
		for _, s := range streams {
			s.extra.resize(s.c, time.Second, maxExtraPerStream, windowUpdateThreshold, true)
		}
	}
	all := 0
	least := maxExtraPerStream
	for _, s := range streams {
		all += s.extra.size
		least = min(least, s.extra.size)
	}
	if all > maxExtraTotal || least < 256<<10 {
		t.Errorf("%d MiB are held of %d, the least is %d", all>>20, maxExtraTotal>>20, least)
	}
	for _, c := range clients {
		if c.extraWindow > maxExtraPerClient {
			t.Errorf("a client holds %d", c.extraWindow)
		}
	}
	for _, s := range streams {
		s.extra.release(s.c)
	}
	if extraTotal.Load() != 0 {
		t.Errorf("%d are left", extraTotal.Load())
	}
}

// delayRelay relays connections with a delay in each direction.
func delayRelay(t testing.TB, to string, delay time.Duration) string {
	type part struct {
		due  time.Time
		data []byte
	}
	pass := func(to, from net.Conn) {
		parts := make(chan part, 1<<14)
		go func() {
			defer close(parts)
			for {
				data := make([]byte, 64<<10)
				n, err := from.Read(data)
				if err != nil {
					return
				}
				parts <- part{time.Now().Add(delay), data[:n]}
			}
		}()
		defer to.Close()
		for x := range parts {
			<-time.After(time.Until(x.due))
			to.Write(x.data)
		}
	}
	l := listen(t)
	go func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", to)
			if err != nil {
				near.Close()
				continue
			}
			go pass(near, far)
			go pass(far, near)
		}
	}()
	return l.Addr().String()
}
