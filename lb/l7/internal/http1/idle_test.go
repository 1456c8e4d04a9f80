package http1

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"
)

// numbered starts a backend whose responses identify their connection, and
// which closes it on a signal from end.
func numbered(t *testing.T, fields string, end <-chan struct{}) *proxy {
	connections := make(chan int, 1)
	connections <- 0
	return start(t, nil, listen(t, func(c net.Conn) {
		n := <-connections + 1
		connections <- n
		if end != nil {
			go func() {
				<-end
				c.Close()
			}()
		}
		for r := bufio.NewReader(c); ; {
			if _, err := http.ReadRequest(r); err != nil {
				return
			}
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\n%sContent-Length: 1\r\n\r\n%d", fields, n)
		}
	}))
}

func (p *proxy) post(t *testing.T) string {
	t.Helper()
	a, err := client(t).Post(p.url("/"), "", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer a.Body.Close()
	body, _ := io.ReadAll(a.Body)
	return fmt.Sprint(a.StatusCode, " ", string(body))
}

// A connection is not reused near or after the Keep-Alive timeout that its
// backend announced.
func TestKeepAliveTimeout(t *testing.T) {
	for fields, want := range map[string]string{
		"":                                         "200 1",
		"Keep-Alive: timeout=60\r\n":               "200 1",
		"Keep-Alive: timeout=60, max=100\r\n":      "200 1",
		"Keep-Alive: max=100\r\n":                  "200 1",
		"Keep-Alive: timeout=soon\r\n":             "200 1",
		"Keep-Alive: timeout=1\r\n":                "200 2",
		"Keep-Alive: max=100, Timeout = \"0\"\r\n": "200 2",
	} {
		p := numbered(t, fields, nil)
		p.post(t)
		p.records.wait(t, 1)
		if got := p.post(t); got != want {
			t.Errorf("%q: the second answer is %q instead of %q", fields, got, want)
		}
	}
}

// The proxy learns the idle timeout of a backend that does not announce one.
func TestSilentKeepAliveTimeout(t *testing.T) {
	end := make(chan struct{}, 1)
	p := numbered(t, "", end)
	p.post(t)
	p.records.wait(t, 1)
	pool := poolOf(p.port.Endpoints()[0])
	age := func(d time.Duration) {
		pool.mu.Lock()
		defer pool.mu.Unlock()
		for _, u := range pool.idle[poolKey{}] {
			u.idleSince = u.idleSince.Add(-d)
		}
	}
	age(5 * time.Second)
	end <- struct{}{}
	for deadline := time.Now().Add(testTimeout); ; time.Sleep(time.Millisecond) {
		pool.mu.Lock()
		open := pool.open
		pool.mu.Unlock()
		if open == 0 {
			break
		}
		if time.Now().After(deadline) {
			t.Fatal("a closed connection is kept")
		}
	}
	if got := p.post(t); got != "200 2" {
		t.Errorf("%q instead of a second connection", got)
	}
	p.records.wait(t, 2)
	age(4 * time.Second)
	if got := p.post(t); got != "200 3" {
		t.Errorf("%q on a connection that the backend is about to close", got)
	}
}
