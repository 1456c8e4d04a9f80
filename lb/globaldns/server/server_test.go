package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/globaldns"
)

const zone = "g.example"

func candidate(cluster string, addresses ...string) globaldns.Candidate {
	c := globaldns.Candidate{Cluster: cluster, Port: 443}
	for _, a := range addresses {
		c.Addresses = append(c.Addresses, netip.MustParseAddr(a))
	}
	return c
}

func recordOf(name string, candidates ...globaldns.Candidate) *globaldns.Record {
	return &globaldns.Record{Name: strings.TrimPrefix(name+"."+zone, "."), Candidates: candidates}
}

func testUpdate() globaldns.Update {
	hosted := globaldns.Candidate{Cluster: "west", Hostname: "lb.example.net"}
	split := recordOf("split", candidate("east", "192.0.2.1"), candidate("west", "192.0.2.2"))
	split.Split.Weights = []lb.ClusterWeight{{Cluster: "east", Weight: 90}, {Cluster: "west", Weight: 10}}
	large := candidate("east")
	for i := range globaldns.MaxAddresses {
		large.Addresses = append(large.Addresses, netip.MustParseAddr(fmt.Sprintf("2001:db8::%d", i+1)))
	}
	return globaldns.Update{
		Replace: true,
		Settings: &globaldns.Settings{
			Self: "east", TTL: 10, ACMEDomain: "acme.example.net",
			Clusters: map[string]globaldns.ClusterState{"east": {Alive: true}, "west": {Alive: true}},
			Zones: []globaldns.Zone{{Name: zone, Servers: []globaldns.NameServer{
				{Name: "east.ns." + zone, Addresses: candidate("", "192.0.2.53").Addresses}, {Name: "dns.example.net"},
			}}},
		},
		Elsewhere: map[string]globaldns.Elsewhere{
			"x.theirs." + zone: globaldns.AtPeer, "*.wild." + zone: globaldns.AtPeer, "apps." + zone: globaldns.AtPeer,
			"large." + zone: globaldns.AtNameServer, "a.b.apps." + zone: globaldns.AtNameServer,
		},
		Records: []*globaldns.Record{
			recordOf("", candidate("east", "192.0.2.9")), recordOf("shop", candidate("east", "192.0.2.1", "2001:db8::1")),
			recordOf("v4.deep.down", candidate("east", "192.0.2.4")), recordOf("*.apps", candidate("east", "192.0.2.5")),
			recordOf("own.team.apps", candidate("east", "192.0.2.6")), recordOf("cloud", hosted),
			recordOf("mixed", candidate("east", "192.0.2.1"), hosted), recordOf("pending"),
			recordOf("*.large", large), split,
		},
	}
}

func fedServer() *server {
	s := newServer(slog.New(slog.DiscardHandler))
	s.data.apply(testUpdate())
	return s
}

func question(name string, qtype uint16) *dns.Msg { return new(dns.Msg).SetQuestion(name+".", qtype) }

func (s *server) ask(t *testing.T, query *dns.Msg, how delivery) (reply *dns.Msg, size int) {
	t.Helper()
	packed, err := query.Pack()
	if err == nil {
		packed, err = s.respond(packed, how)
	}
	reply = new(dns.Msg)
	if errors.Join(err, reply.Unpack(packed)) != nil {
		t.Fatalf("%v: no valid response: %v", query.Question, err)
	}
	return reply, len(packed)
}

// summary returns the RCODE and the data of the answers, or NODATA.
func summary(reply *dns.Msg) string {
	if reply.Rcode != dns.RcodeSuccess {
		return rcodeName(reply.Rcode)
	}
	if len(reply.Answer) == 0 {
		return "NODATA"
	}
	var parts []string
	for _, rr := range reply.Answer {
		parts = append(parts, dns.Field(rr, 1))
	}
	return strings.Join(parts, " ")
}

func TestLookups(t *testing.T) {
	s := fedServer()
	for _, tc := range []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"shop.g.example", dns.TypeA, "192.0.2.1"},
		{"sHoP.G.exAmple", dns.TypeAAAA, "2001:db8::1"},
		{"shop.g.example", dns.TypeANY, "192.0.2.1"},
		{"shop.g.example", dns.TypeHTTPS, "NODATA"},
		{"shop.g.example", dns.TypeNS, "NODATA"},
		{"v4.deep.down.g.example", dns.TypeAAAA, "NODATA"},
		{"deep.down.g.example", dns.TypeA, "NODATA"},
		{"down.g.example", dns.TypeNS, "NODATA"},
		{"pending.g.example", dns.TypeA, "SERVFAIL"},
		{"missing.g.example", dns.TypeA, "NXDOMAIN"},
		{"below.shop.g.example", dns.TypeA, "NXDOMAIN"},
		{`deep\.down.g.example`, dns.TypeA, "NXDOMAIN"},

		{"apps.g.example", dns.TypeA, "NODATA"},
		{"a.b.apps.g.example", dns.TypeA, "192.0.2.5"},
		{"own.team.apps.g.example", dns.TypeA, "192.0.2.6"},
		{"team.apps.g.example", dns.TypeA, "192.0.2.5"},
		{"other.team.apps.g.example", dns.TypeA, "192.0.2.5"},

		{"cloud.g.example", dns.TypeA, "lb.example.net."},
		{"cloud.g.example", dns.TypeMX, "lb.example.net."},
		{"mixed.g.example", dns.TypeMX, "NODATA"},

		{"_acme-challenge.shop.g.example", dns.TypeTXT, "shop.g.example.acme.example.net."},
		{"_acme-challenge.apps.g.example", dns.TypeTXT, "apps.g.example.acme.example.net."},
		{"_acme-challenge.missing.g.example", dns.TypeTXT, "NXDOMAIN"},

		{"g.example", dns.TypeA, "192.0.2.9"},
		{"g.example", dns.TypeSOA, "east.ns.g.example."},
		{"G.example", dns.TypeNS, "east.ns.g.example. dns.example.net."},
		{"g.example", dns.TypeDS, "NODATA"},
		{"east.ns.g.example", dns.TypeA, "192.0.2.53"},
		{"east.ns.g.example", dns.TypeAAAA, "NODATA"},
		{"ns.g.example", dns.TypeA, "NODATA"},
		{"north.ns.g.example", dns.TypeA, "SERVFAIL"},

		{"x.theirs.g.example", dns.TypeA, "SERVFAIL"},
		{"_acme-challenge.x.theirs.g.example", dns.TypeTXT, "SERVFAIL"},
		{"theirs.g.example", dns.TypeA, "SERVFAIL"},
		{"y.theirs.g.example", dns.TypeA, "NXDOMAIN"},
		{"a.b.wild.g.example", dns.TypeA, "SERVFAIL"},
		{"large.g.example", dns.TypeA, "SERVFAIL"},

		{"g.example", dns.TypeAXFR, "REFUSED"},
		{"example", dns.TypeSOA, "REFUSED"},
		{"", dns.TypeNS, "REFUSED"},
		{"blog.example", dns.TypeA, "REFUSED"},
		{`shop\.g.example`, dns.TypeA, "REFUSED"},
		{"lb.example.net", dns.TypeA, "REFUSED"},
	} {
		query := question(tc.name, tc.qtype)
		reply, _ := s.ask(t, query, overUDP)
		negative := tc.want == "NODATA" || tc.want == "NXDOMAIN"
		switch {
		case summary(reply) != tc.want:
			t.Errorf("want %s:\n%v", tc.want, reply)
		case reply.RecursionAvailable || reply.Authoritative == (tc.want == "REFUSED" || tc.want == "SERVFAIL") || reply.Id != query.Id:
			t.Errorf("wrong header:\n%v", reply)
		case reply.Question[0] != query.Question[0] || (len(reply.Answer) > 0 && reply.Answer[0].Header().Name != tc.name+"."):
			t.Errorf("the name is not as it was asked:\n%v", reply)
		case negative != (len(reply.Ns) == 1) || (negative && reply.Ns[0].(*dns.SOA).Minttl != 10):
			t.Errorf("exactly the negative responses must have the SOA:\n%v", reply)
		}
	}
}

func TestUpdatesKeepEmptyNonTerminals(t *testing.T) {
	s := newServer(slog.New(slog.DiscardHandler))
	deep := recordOf("v4.deep.down")
	sibling := recordOf("other.down")
	for _, step := range []struct {
		update globaldns.Update
		want   string
	}{
		{globaldns.Update{}, "SERVFAIL"},
		{testUpdate(), "NODATA"},
		{globaldns.Update{Records: []*globaldns.Record{deep, sibling}}, "NODATA"},
		{globaldns.Update{Gone: []string{deep.Name, "never.down." + zone}}, "NODATA"},
		{globaldns.Update{Gone: []string{sibling.Name}}, "NXDOMAIN"},
		{testUpdate(), "NODATA"},
		{globaldns.Update{Replace: true}, "SERVFAIL"},
	} {
		s.data.apply(step.update)
		if reply, _ := s.ask(t, question("down."+zone, dns.TypeA), overUDP); summary(reply) != step.want {
			t.Fatalf("after %+v: got %s, want %s", step.update, summary(reply), step.want)
		}
	}
}

func TestEmptyClusterDeniesNothing(t *testing.T) {
	s := fedServer()
	u := testUpdate()
	u.Records = nil
	u.Elsewhere = nil
	u.Settings.Zones[0].Servers = u.Settings.Zones[0].Servers[:1]
	s.data.apply(u)
	for query, want := range map[*dns.Msg]string{
		question("shop."+zone, dns.TypeA): "SERVFAIL", question(zone, dns.TypeA): "SERVFAIL",
		question(zone, dns.TypeNS): "SERVFAIL", question(zone, dns.TypeSOA): "east.ns.g.example.",
	} {
		if reply, _ := s.ask(t, query, overUDP); summary(reply) != want {
			t.Errorf("want %s:\n%v", want, reply)
		}
	}
}

func TestFewAnswersFollowTheWeights(t *testing.T) {
	s := fedServer()
	west := 0
	for range 100 {
		s.ask(t, question("split."+zone, dns.TypeAAAA), overUDP)
		if reply, _ := s.ask(t, question("split."+zone, dns.TypeA), overUDP); summary(reply) == "192.0.2.2" {
			west++
		}
	}
	if counted := s.status().Answers["west"]; west < 7 || west > 13 || counted != uint64(west) {
		t.Errorf("west is in %d of 100 answers, and %d are counted; want 10", west, counted)
	}
}

func TestMessages(t *testing.T) {
	s := fedServer()
	edns := func(m *dns.Msg) { m.SetEdns0(4096, true) }
	for _, tc := range []struct {
		want   string
		change func(*dns.Msg)
	}{
		{"192.0.2.1", edns},
		{"BADVERS", func(m *dns.Msg) { edns(m); m.IsEdns0().SetVersion(1) }},
		{"FORMERR", func(m *dns.Msg) { edns(m); edns(m) }},
		{"FORMERR", func(m *dns.Msg) { m.Question = nil }},
		{"FORMERR", func(m *dns.Msg) { m.Question = append(m.Question, m.Question...) }},
		{"NOTIMP", func(m *dns.Msg) { m.Opcode = dns.OpcodeUpdate }},
		{"REFUSED", func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS }},
	} {
		query := question("shop."+zone, dns.TypeA)
		tc.change(query)
		if reply, _ := s.ask(t, query, overUDP); summary(reply) != tc.want || (reply.IsEdns0() == nil) != (query.IsEdns0() == nil) {
			t.Errorf("want %s for\n%v\ngot\n%v", tc.want, query, reply)
		}
	}

	large := question(strings.Repeat("x", 60)+".large."+zone, dns.TypeAAAA)
	if reply, size := s.ask(t, large, overUDP); !reply.Truncated || size > dns.MinMsgSize {
		t.Errorf("without EDNS, a large response has %d bytes:\n%v", size, reply)
	}
	if reply, size := s.ask(t, large, redirectToTCP); !reply.Truncated || size > large.Len() {
		t.Errorf("over the limit, a query of %d bytes gets %d:\n%v", large.Len(), size, reply)
	}
	overStream, _ := s.ask(t, large, overTCP)
	withEDNS, _ := s.ask(t, large.SetEdns0(1232, false), overUDP)
	for _, reply := range []*dns.Msg{overStream, withEDNS} {
		if reply.Truncated || len(reply.Answer) != globaldns.MaxAddresses {
			t.Errorf("a large response is incomplete:\n%v", reply)
		}
	}
}

func FuzzRespond(f *testing.F) {
	for _, name := range []string{"shop." + zone, `_acme-challenge.a\.b\000.apps.` + zone, ""} {
		packed, err := question(name, dns.TypeA).SetEdns0(512, false).Pack()
		if err != nil {
			f.Fatal(err)
		}
		for end := range len(packed) + 1 {
			f.Add(packed[:end])
		}
	}
	s := fedServer()
	f.Fuzz(func(t *testing.T, message []byte) {
		if !isQuery(message) {
			return
		}
		if response, err := s.respond(message, overUDP); err == nil && (isQuery(response) || len(response) > maxUDPSize) {
			t.Errorf("the response is %x", response)
		}
	})
}

func TestLimiter(t *testing.T) {
	now := time.Unix(1e9, 0)
	l := newLimiter(now)
	flood := func(rate int64, clients ...string) (verdicts [3]int) {
		for i := range 300 {
			verdicts[l.admit(networkOf(netip.MustParseAddr(clients[i%len(clients)])), rate, now)]++
		}
		return verdicts
	}
	for _, network := range [][]string{{"192.0.2.1", "::ffff:192.0.2.200"}, {"2001:db8:0:1::1", "2001:db8:0:ff::2"}} {
		now = now.Add(time.Hour)
		if got, want := flood(100, network...), [3]int{allow: 100, drop: 100, truncate: 100}; got != want {
			t.Errorf("a burst from %v gets %v, want %v", network, got, want)
		}
		now = now.Add(100 * time.Millisecond)
		if got := flood(100, network...)[allow]; got != 10 {
			t.Errorf("%d responses after a tenth of a second, want 10", got)
		}
		if got := flood(-1, network...)[allow]; got != 300 {
			t.Errorf("%d responses without a limit, want 300", got)
		}
	}
	// Any one of these may share the flooded network's bucket.
	if got := flood(100, "198.51.100.1", "203.0.113.1", "2001:db8:0:100::1", "2001:db8:1::1")[allow]; got < 100 {
		t.Errorf("other networks get %d responses during a flood", got)
	}
}

func TestConnectionLimit(t *testing.T) {
	var l connectionLimit
	network := func(i int) netip.Prefix { return networkOf(netip.AddrFrom4([4]byte{10, 0, byte(i), 1})) }
	admitted := 0
	for i := range 100 {
		for l.acquire(network(i)) {
			admitted++
		}
		if i == 0 && admitted != maxNetworkConnections {
			t.Errorf("one network has %d connections", admitted)
		}
	}
	l.release(network(0))
	if admitted != maxConnections || !l.acquire(network(99)) {
		t.Errorf("%d connections are open, or a closed one is not replaced", admitted)
	}
}

func TestProbesMoveAnswers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := fedServer()
		update := testUpdate()
		var broken atomic.Bool
		var dials atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		var probing sync.WaitGroup
		defer func() { stop(); probing.Wait() }()
		probing.Go(func() {
			probe(ctx, &s.data, func(ctx context.Context, target string) error {
				dials.Add(1)
				if broken.Load() && target == "192.0.2.1:443" {
					<-ctx.Done()
				}
				return ctx.Err()
			}, s.log)
		})
		// No sum of these delays is an instant at which a probe starts or ends.
		expect := func(after time.Duration, east bool) {
			t.Helper()
			time.Sleep(after + time.Millisecond)
			var answers string
			for range 5 {
				reply, _ := s.ask(t, question("split."+zone, dns.TypeA), overUDP)
				answers += summary(reply) + " "
			}
			if strings.Contains(answers, "192.0.2.1") != east {
				t.Fatalf("after %s, the answers are %s", after, answers)
			}
		}
		expect(5*time.Second, true)
		if dials.Load() > 0 {
			t.Fatal("it probes although that is disabled")
		}
		update.Settings.Probe = true
		s.data.apply(update)
		expect(3*time.Second, true)
		broken.Store(true)
		expect(3*time.Second, true) // One failure is not enough.
		expect(time.Second, false)
		broken.Store(false)
		expect(3*time.Second, true)
	})
}

// The agent's connection ends before the queries.
func TestServe(t *testing.T) {
	dir := t.TempDir()
	sockets, err := Listen(dir, "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	serving.Go(func() {
		if err := Serve(t.Context(), sockets, slog.New(slog.DiscardHandler)); err != nil {
			t.Error(err)
		}
	})
	// await sends updates as an agent does, and reads statuses until one is as wanted.
	await := func(done func(globaldns.Status) bool, updates ...globaldns.Update) {
		t.Helper()
		conn, err := net.Dial("unix", globaldns.Socket(dir))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		err = conn.SetDeadline(time.Now().Add(time.Minute))
		for _, u := range updates {
			err = errors.Join(err, json.NewEncoder(conn).Encode(u))
		}
		for in, status := json.NewDecoder(conn), (globaldns.Status{}); err == nil && !done(status); {
			err = in.Decode(&status)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	update := testUpdate()
	update.Settings.RateLimit = 1
	await(func(s globaldns.Status) bool { return s.Fed }, update)

	query := question("shop."+zone, dns.TypeA)
	exchange := func(network string, at net.Addr) {
		t.Helper()
		reply, _, err := (&dns.Client{Net: network, Timeout: time.Minute}).Exchange(query, at.String())
		if err != nil || summary(reply) != "192.0.2.1" {
			t.Fatalf("over %s: %v\n%v", network, err, reply)
		}
	}
	exchange("udp", sockets.UDP.LocalAddr())
	conn, err := dns.Dial("udp", sockets.UDP.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	testenv.Eventually(t, "a client over its limit is sent to TCP", func() bool {
		_ = conn.WriteMsg(query)
		_ = conn.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		reply, err := conn.ReadMsg()
		return err == nil && reply.Truncated && len(reply.Answer) == 0
	})
	exchange("tcp", sockets.TCP.Addr())
	await(func(s globaldns.Status) bool { return s.Dropped > 0 && s.Truncated > 0 && s.Responses["NOERROR"] >= 2 })
}
