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

// numbered is a backend whose answers say which connection they come by, and which
// closes that when told to.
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

// TestKeepAliveTimeout: no request goes on a connection that its backend said it would have closed by now,
// or is about to.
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

// TestSilentKeepAliveTimeout: a backend that does not say how long it keeps idle
// connections is found out.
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
			u.since = u.since.Add(-d)
		}
	}
	age(5 * time.Second)
	end <- struct{}{}
	for deadline := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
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
