package dnswatch

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

func TestHistory(t *testing.T) {
	var h history
	now := time.Unix(0, 0)

	// A result is an IP, "none" or "error".
	step := func(result string, ttl time.Duration, want string) {
		t.Helper()
		var err error
		found := answer{ttl: ttl}
		if ip, invalid := netip.ParseAddr(result); invalid == nil {
			found.addresses = []netip.Addr{ip}
		} else if result == "error" {
			err = errors.New("SERVFAIL")
		}

		pause := h.record(found, err, now)
		now = now.Add(pause)
		if got := strings.TrimSpace(fmt.Sprintln(h.Known, h.Addresses, pause, h.Problem)); got != want {
			t.Fatalf("after %s: got %q, want %q", result, got, want)
		}
	}

	step("none", 0, "false [] 1s")
	step("10.0.0.1", time.Hour, "true [10.0.0.1] 30s")
	step("10.0.0.2", 0, "true [10.0.0.2] 1s")
	step("error", 0, "true [10.0.0.2] 1s")
	step("error", 0, "true [10.0.0.2] 1s")
	step("error", 0, "true [10.0.0.2] 1s SERVFAIL")
	step("none", 0, "true [10.0.0.2] 1s")
	step("none", 0, "true [10.0.0.2] 1s")
	step("none", 0, "true [] 5s")

	for i := range rotations - 1 {
		if h.Rotates {
			t.Fatalf("it rotates after %d changes", i+1)
		}
		step(fmt.Sprint("10.0.1.", i), 5*time.Second, fmt.Sprintf("true [10.0.1.%d] 5s", i))
	}
	if !h.Rotates {
		t.Error("it does not rotate")
	}
}

func TestCachedNegativeAnswerCountsOnce(t *testing.T) {
	const ttl = time.Minute
	var h history
	start := time.Unix(0, 0)
	h.record(answer{addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}, nil, start)

	now := start
	for len(h.Addresses) > 0 {
		now = now.Add(h.record(answer{ttl: ttl - now.Sub(start)%ttl}, nil, now))
	}
	if kept := now.Sub(start) - idlePause; kept != 2*time.Minute {
		t.Errorf("the addresses stayed for %v, want until the third answer of the zone itself", kept)
	}
}

func TestResponses(t *testing.T) {
	zone := map[string][]string{
		"db.test.": {
			"b.test. 9 A 10.0.0.2", "DB.test. 20 CNAME a.test.", "a.test. 7 CNAME b.test.", "b.test. 9 A 10.0.0.1",
			"other.test. 1 A 10.0.0.3", "b.test. 1 AAAA fd00::1",
		},
		"loop.test.": {"loop.test. 5 CNAME loop.test."},
	}
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()

	go dns.ActivateAndServe(nil, socket, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		name := query.Question[0].Name
		response := new(dns.Msg).SetReply(query)
		response.Rcode = map[string]int{"gone.test.": dns.RcodeNameError, "broken.test.": dns.RcodeServerFailure}[name]
		for _, text := range zone[name] {
			record, _ := dns.NewRR(text)
			response.Answer = append(response.Answer, record)
		}
		if response.Rcode == dns.RcodeNameError {
			soa, _ := dns.NewRR("test. 60 SOA ns.test. admin.test. 1 1 1 1 900")
			response.Ns = []dns.RR{soa}
		}
		_ = w.WriteMsg(response)
	}))

	for name, want := range map[string]string{
		"db.test":     "[10.0.0.1 10.0.0.2] 7s <nil>",
		"loop.test":   "[] 0s <nil>",
		"gone.test":   "[] 1m0s <nil>",
		"broken.test": "[] 0s it responded with SERVFAIL",
	} {
		found, err := ask(t.Context(), socket.LocalAddr().String(), Question{Name: name})
		if got := fmt.Sprint(found.addresses, found.ttl, err); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}
