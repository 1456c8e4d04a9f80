package testbed

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv/port"
)

// serve runs Serve on a free port until the test ends, and returns its address.
func serve(t *testing.T, name string) string {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	ready := make(chan string, 1)
	done := make(chan error, 1)
	address := fmt.Sprint("127.0.0.1:", port.Claim(t)) // Serve needs it for UDP too.
	go func() { done <- Serve(ctx, name, address, func(a net.Addr) { ready <- a.String() }) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("ending the server: %v", err)
		}
	})
	select {
	case a := <-ready:
		return a
	case err := <-done:
		t.Fatal(err)
		return ""
	}
}

func TestServeReportsServerAndClient(t *testing.T) {
	at := serve(t, "east/shop-1")
	defer http.DefaultClient.CloseIdleConnections()
	resp, err := http.Post("http://"+at+"/some/path?q=1", "text/plain", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var got Served
	if err := json.NewDecoder(resp.Body).Decode(&got); err != nil {
		t.Fatal(err)
	}
	if resp.Header.Get(ServedByHeader) != "east/shop-1" || got.ServedBy != "east/shop-1" || got.Method != "POST" ||
		got.Path != "/some/path" || got.Host != at || got.Address != at || !strings.HasPrefix(got.Client, "127.0.0.1:") || got.Hostname == "" {
		t.Errorf("header %q, body %+v", resp.Header.Get(ServedByHeader), got)
	}
}

func TestServeEchoesUDP(t *testing.T) {
	conn, err := net.Dial("udp", serve(t, "x"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte("there and back")); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 100)
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	if n, err := conn.Read(buf); err != nil || string(buf[:n]) != "there and back" {
		t.Errorf("%q came back, %v", buf[:n], err)
	}
}

func TestServePortTaken(t *testing.T) {
	at := serve(t, "first")
	if err := Serve(t.Context(), "second", at, nil); err == nil || !strings.Contains(err.Error(), "--listen") {
		t.Errorf("error %v", err)
	}
}

func TestLoad(t *testing.T) {
	at := serve(t, "east/shop-1")
	for _, fresh := range []bool{true, false} {
		r, err := Load(t.Context(), LoadOptions{URL: "http://" + at, Rate: 2000, Requests: 200, NewConnections: fresh})
		if err != nil || r.Requests != 200 || r.Failed != 0 || r.By["east"] != 200 || r.Servers["east/shop-1"] != 200 || r.Latency.P50 <= 0 || r.Latency.P50 > r.Latency.Max {
			t.Errorf("new connections %v: %+v, %v", fresh, r, err)
		}
	}
	r, err := Load(t.Context(), LoadOptions{URL: "http://" + at, Rate: 100, Duration: 200 * time.Millisecond})
	if err != nil || r.Requests != 20 {
		t.Errorf("20 requests make 200 ms at 100/s: %+v, %v", r, err)
	}
}

func TestLoadCountsFailures(t *testing.T) {
	before := time.Now()
	r, err := Load(t.Context(), LoadOptions{URL: "http://127.0.0.1:1", Rate: 1000, Requests: 5})
	if err != nil || r.Failed != 5 || r.Errors["connection refused"] != 5 || len(r.By) != 0 ||
		len(r.Failures) != 5 || r.Failures[0].Error != "connection refused" || r.Failures[0].Sent.Before(before) || r.Failures[0].Sent.After(time.Now()) {
		t.Errorf("%+v, %v", r, err)
	}
	if c := r.Connects; c.Calls != 5 || c.Failed != 5 || c.SlowestMS <= 0 {
		t.Errorf("refused connect() calls: %+v", c)
	}
	mute, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()
	r, err = Load(t.Context(), LoadOptions{URL: "http://" + mute.Addr().String(), Rate: 1000, Requests: 2, Timeout: 50 * time.Millisecond})
	if err != nil || r.Errors["timeout"] != 2 {
		t.Errorf("%+v, %v", r, err)
	}
	for _, o := range []LoadOptions{{URL: "nonsense", Rate: 1, Requests: 1}, {URL: "http://x", Requests: 1}, {URL: "http://x", Rate: 1}, {URL: "http://x", Rate: 1, Requests: 1, AckTimeout: -1}} {
		if _, err := Load(t.Context(), o); err == nil {
			t.Errorf("%+v was accepted", o)
		}
	}
}

func TestLoadDistinguishesLossFromLatency(t *testing.T) {
	t.Parallel()
	o := LoadOptions{Rate: 1, Requests: 1, Timeout: time.Minute, AckTimeout: time.Second}

	slow := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(2 * o.AckTimeout) }))
	defer slow.Close()
	o.URL = slow.URL
	if r, err := Load(t.Context(), o); err != nil || r.Requests != 1 || r.Failed > 0 {
		t.Errorf("of a slow server: %+v, %v", r, err)
	}

	var plain net.ListenConfig
	plain.SetMultipathTCP(false) // such a socket takes no filter
	deaf, err := plain.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer deaf.Close()
	raw, err := deaf.(*net.TCPListener).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	reached := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
	})
	if reached != nil || err != nil {
		t.Fatal(reached, err)
	}
	o.URL = "http://" + deaf.Addr().String()
	if r, err := Load(t.Context(), o); err != nil || r.Errors[unix.ETIMEDOUT.Error()] != 1 {
		t.Errorf("of a server that no packet reaches: %+v, %v", r, err)
	}
}

func TestLoadEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		cancel() // while a request is under way, which is waited for
		w.Header().Set("X-Served-By", "x")
	}))
	defer server.Close()
	// The second request would be due after a quarter of an hour.
	r, err := Load(ctx, LoadOptions{URL: server.URL, Rate: 0.001, Duration: time.Hour})
	if err != nil || r.Requests != 1 || r.Failed > 0 {
		t.Errorf("%+v, %v", r, err)
	}
}
