package proxyrecord

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/routing"
)

func TestCredentialsAreRemoved(t *testing.T) {
	for target, want := range map[string]string{
		"/a/b": "/a/b", "*": "*", "": "", "/a?token=x": "/a", "/a#x": "/a", "/a;jsessionid=x/b": "/a", "/@me": "/@me",
		"http://user:x@host/a?x": "/a", "http://user:x;y@host/a": "/a", "https://host?next=/x": "", "http://user:x@host": "",
		"user:x@host:443": "", "host?u=http://h/x": "",
		"/" + strings.Repeat("a", 600): "/" + strings.Repeat("a", maxPath-1),
	} {
		if got := string(CleanPath([]byte(target))); got != want {
			t.Errorf("path of %q: %q, want %q", target, got, want)
		}
	}
	for host, want := range map[string]string{"shop:80": "shop:80", "[::1]:80": "[::1]:80", "user:x@y@shop": "shop", "shop/?x": "shop"} {
		if got := string(CleanHost([]byte(host))); got != want {
			t.Errorf("host of %q: %q, want %q", host, got, want)
		}
	}
}

func full() *Record {
	return &Record{
		Protocol: GRPC, Redirected: true, TLS: true, Ingress: true, Denied: true, Audited: true, Sampled: true, End: time.Unix(1790000000, 5), Took: time.Second,
		Client: netip.MustParseAddrPort("10.1.0.5:40000"), Backend: netip.MustParseAddrPort("[fd00::9]:8080"), ClientIdentity: 65800,
		Service: lb.Name{Namespace: "web", Name: "shop"}, Parent: routing.ID{Kind: "Gateway", Namespace: "a", Name: "b"}, Route: routing.ID{Kind: "HTTPRoute", Name: "c"},
		Method: []byte("POST"), Host: []byte("shop"), Path: []byte("/\xff"), TraceID: []byte("4bf92f3577b34da6a3ce929d0e0e4736"),
		Status: 200, GRPC: -1, Retries: 2, In: 1 << 40, Out: 4, Local: "why", TTL: 30, IPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, CNAMEs: []string{"cdn."},
		Detail: "x509: expired",
	}
}

type collected struct {
	records []string
	lost    uint64
}

func (c *collected) Record(r *Record)  { c.records = append(c.records, fmt.Sprint(*r)) }
func (c *collected) Flush(lost uint64) { c.lost += lost }

// connect reads from b until the returned function is called.
func connect(t *testing.T, b *Buffer, sink Sink) (disconnect func()) {
	ctx, cancel := context.WithCancel(t.Context())
	r, w := io.Pipe()
	go func() {
		defer w.Close()
		b.Send(ctx, func(frame []byte) error { _, err := w.Write(frame); return err })
	}()
	go func() {
		if err := Read(r, sink); err != nil {
			t.Error(err)
		}
	}()
	return func() {
		time.Sleep(time.Second)
		cancel()
		synctest.Wait()
	}
}

func offer(b *Buffer, n int) {
	for range n {
		if b.Admit() {
			b.Add(full())
		}
	}
}

func TestRecordsSurviveAnAbsentAgentOrAreCounted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := NewBuffer()
		offer(b, 7) // Flows are off.
		b.Enable(true)
		offer(b, 10_000)
		var first, second collected
		connect(t, b, &first)()
		if n := len(first.records); n != budget/minCost || n+int(first.lost) != 10_000 {
			t.Fatalf("%d records and %d lost, of 10000", n, first.lost)
		}
		if want := fmt.Sprint(*full()); first.records[0] != want {
			t.Errorf("got  %s\nwant %s", first.records[0], want)
		}

		// The next agent gets what was added in between, and the last records.
		offer(b, 2)
		disconnect := connect(t, b, &second)
		synctest.Wait()
		b.Add(&Record{})
		b.Close()
		disconnect()
		if len(second.records) != 3 || second.lost != 0 {
			t.Errorf("%d records and %d lost, want 3 and 0", len(second.records), second.lost)
		}
	})
}

func TestStalledAgentDoesNotBlockRequests(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := NewBuffer()
		b.Enable(true)
		resume := make(chan struct{})
		go b.Send(t.Context(), func([]byte) error { <-resume; return errors.New("gone") })
		for range 10 {
			offer(b, 1000)
			time.Sleep(interval)
		}
		if len(b.data) > budget || b.lost.Load() < 5000 {
			t.Errorf("%d bytes buffered, %d records lost", len(b.data), b.lost.Load())
		}
		b.Close()
		close(resume)
	})
}

func FuzzRead(f *testing.F) {
	b := NewBuffer()
	b.Add(full())
	frame := b.frame(nil, true)
	f.Add(frame)
	f.Add(frame[:len(frame)-1])
	f.Add([]byte{255, 255, 255, 255, 0, 0, 0, 0})
	f.Add([]byte{3, 0, 0, 0, 0, 0, 0, 0, 1, 0, 9})
	f.Fuzz(func(t *testing.T, stream []byte) {
		var got collected
		Read(bytes.NewReader(stream), &got)
		if len(got.records) > len(stream)/20 {
			t.Errorf("%d records from %d bytes", len(got.records), len(stream))
		}
		new(Record).ParseDNS(stream)
	})
}

func TestParseDNSKeepsTheAnswersOfACutMessage(t *testing.T) {
	m := new(dns.Msg).SetQuestion("api.example.", dns.TypeA)
	query, _ := m.Pack()
	m.Response = true
	for _, text := range []string{"api.example. 60 CNAME cdn.example.", "cdn.example. 20 A 192.0.2.1", "cdn.example. 10 AAAA 2001:db8::1"} {
		answer, _ := dns.NewRR(text)
		m.Answer = append(m.Answer, answer)
	}
	response, _ := m.Pack()
	for want, message := range map[string][]byte{
		"true api.example. A -1 0 [] []":                                  query,
		"true api.example. A 0 10 [cdn.example.] [192.0.2.1 2001:db8::1]": response,
		"true api.example. A 0 20 [cdn.example.] [192.0.2.1]":             response[:len(response)-3],
		"false   0 0 [] []": query[:15],
	} {
		var r Record
		ok := r.ParseDNS(message)
		if got := fmt.Sprintf("%t %s %s %d %d %v %v", ok, r.Host, r.Method, r.Status, r.TTL, r.CNAMEs, r.IPs); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
