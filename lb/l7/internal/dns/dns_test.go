package dns

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/policy"
)

// onlyGood allows names in one zone, and records the admitted addresses.
type onlyGood struct{ admitted string }

func (*onlyGood) Refused()             {}
func (*onlyGood) HasServerNames() bool { return true }

func (*onlyGood) Allows(said *policy.Said) bool {
	return (&policy.L7{DNS: []policy.Pattern{"**.good.example"}}).Allows(said)
}

func (v *onlyGood) Admit(name string, addresses []netip.Addr, lasting time.Duration) error {
	v.admitted = fmt.Sprint(name, addresses, lasting)
	return nil
}

func packed(t testing.TB, names []string, records ...string) []byte {
	var m dns.Msg
	for _, name := range names {
		m.Question = append(m.Question, dns.Question{Name: name, Qtype: dns.TypeA, Qclass: dns.ClassINET})
	}
	for _, text := range records {
		record, err := dns.NewRR(text)
		if err != nil {
			t.Fatal(err)
		}
		m.Response = true
		m.Answer = append(m.Answer, record)
	}
	wire, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

func TestAnswersAreAdmitted(t *testing.T) {
	var v onlyGood
	var got dns.Msg
	response := packed(t, []string{"a.good.example."}, "cdn. 60 AAAA 2001:db8::1",
		"cdn. 5 HTTPS 1 . alpn=h2 ipv4hint=192.0.2.1 ech=AAAA")
	if err := got.Unpack(new(Proxy).admitResponse(&v, response)); err != nil || strings.Contains(got.String(), "ech") ||
		!strings.Contains(got.String(), "alpn") {
		t.Errorf("the client gets %v, %v", &got, err)
	}
	if want := "a.good.example.[2001:db8::1 192.0.2.1] 1h1m0s"; v.admitted != want {
		t.Errorf("admitted: %s, want %s", v.admitted, want)
	}
}

// overShare is a pod without room for addresses, and the error that says so.
type overShare struct{ onlyGood }

func (*overShare) OverShare()    {}
func (*overShare) Error() string { return "no room" }

func (v *overShare) Admit(string, []netip.Addr, time.Duration) error {
	return fmt.Errorf("admit: %w", v)
}

func TestPodOverItsShareGetsAReason(t *testing.T) {
	var sent, got dns.Msg
	if err := sent.Unpack(packed(t, []string{"a.good.example."}, "a.good.example. 5 A 192.0.2.1")); err != nil {
		t.Fatal(err)
	}
	sent.Id = 77
	response, _ := sent.SetEdns0(1232, false).Pack()
	err := got.Unpack(new(Proxy).admitResponse(new(overShare), response))
	if err != nil || got.Id != 77 || got.Rcode != dns.RcodeServerFailure || len(got.Answer) > 0 ||
		!strings.Contains(got.String(), "share of FQDN addresses") {
		t.Errorf("the client gets %v, %v", &got, err)
	}
}

// No query for another zone is forwarded.
func FuzzMessages(f *testing.F) {
	for _, names := range [][]string{
		{"a.good.example."}, {"a.bad.example."}, {"a.good.example.", "a.bad.example."}, {`a\.good.example.`}, nil,
	} {
		f.Add(packed(f, names))
		f.Add(packed(f, names, "a. 5 A 192.0.2.1"))
	}
	f.Fuzz(func(t *testing.T, message []byte) {
		new(Proxy).admitResponse(new(onlyGood), message)
		var m dns.Msg
		if allowed, _ := checkQuery(new(onlyGood), message); allowed && (m.Unpack(message) != nil ||
			len(m.Question) != 1 || !dns.IsSubDomain("good.example.", m.Question[0].Name)) {
			t.Errorf("this is passed on: %v", &m)
		}
	})
}
