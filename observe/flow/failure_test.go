package flow

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/lb/outcome"
)

func tcp(event Event, flags, reply uint8) Record {
	return Record{Kind: KindConnection, Protocol: "TCP", Direction: Egress, Event: event, Flags: flags, ReplyFlags: reply}
}

func response(status int, local string) Record {
	return Record{Kind: KindRequest, Direction: Egress, Request: &Request{Status: status, Local: local}}
}

func call(code int, local string) Record {
	return Record{Kind: KindRequest, Request: &Request{Status: 200, GRPC: &code, Local: local}}
}

const handshake = tcpSYN | tcpACK

func TestRecordFailure(t *testing.T) {
	overdue := tcp(Closed, tcpSYN, 0)
	overdue.Overdue = true
	for name, c := range map[string]struct {
		record Record
		want   outcome.Failure
	}{
		"SYN":                  {tcp(Opened, tcpSYN, 0), ""},
		"refused":              {tcp(Reset, tcpSYN, tcpRST|tcpACK), outcome.FailureRefused},
		"after the refusal":    {tcp(Updated, tcpSYN, tcpRST|tcpACK), ""},
		"unanswered":           {tcp(Updated, tcpSYN, 0), outcome.FailureUnanswered},
		"reported before":      {overdue, ""},
		"replies bypass us":    {tcp(Updated, handshake, 0), ""},
		"reset by the server":  {tcp(Reset, handshake, handshake|tcpRST), outcome.FailureReset},
		"reset by the client":  {tcp(Reset, handshake|tcpRST, handshake), ""},
		"reset after a close":  {tcp(Reset, handshake|tcpFIN, handshake|tcpRST), ""},
		"stray packet":         {tcp(Reset, tcpACK, tcpRST), ""},
		"denied":               {Record{Kind: KindPolicy, Verdict: Dropped}, outcome.FailureDenied},
		"audited":              {Record{Kind: KindPolicy, Verdict: Audited}, ""},
		"no backend":           {Record{Kind: KindDrop, Verdict: Dropped, Reason: "service has no backend"}, outcome.FailureNoBackend},
		"path MTU discovery":   {Record{Kind: KindDrop, Verdict: Dropped, Reason: "larger than the way's MTU"}, ""},
		"other drop":           {Record{Kind: KindDrop, Verdict: Dropped, Reason: "no such node"}, outcome.FailureDropped},
		"DNS timeout":          {Record{Kind: KindDNS, DNS: &DNS{}}, outcome.FailureUnanswered},
		"NXDOMAIN":             {Record{Kind: KindDNS, DNS: &DNS{RCode: "NXDOMAIN"}}, ""},
		"404":                  {response(404, ""), ""},
		"redirect":             {response(302, "redirect"), ""},
		"slow upload":          {response(408, "body timeout"), ""},
		"503":                  {response(503, "connect failed"), outcome.FailureHTTP},
		"503 without backends": {response(503, "no backend"), outcome.FailureNoBackend},
		"backend died":         {response(200, "backend closed early"), outcome.FailureTruncated},
		"client gave up":       {response(0, "client gone"), outcome.FailureAbandoned},
		"client ended watch":   {response(499, "client gone"), ""},
		"body stalled":         {response(200, "backend stalled"), outcome.FailureTruncated},
		"client ended stream":  {response(200, "client gone"), ""},
		"NOT_FOUND":            {call(5, ""), ""},
		"UNAVAILABLE":          {call(14, ""), outcome.FailureGRPC},
		"canceled stream":      {call(2, "client gone"), ""},
	} {
		if got := c.record.Failure(); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestConnectionFailure(t *testing.T) {
	flags := func(flags, reply uint8) func(*Record) {
		return func(r *Record) {
			r.Flags = flags
			r.ReplyFlags = reply
			r.Total.ReplyPackets = uint64(reply)
		}
	}
	silent := changed(sent(4, Updated), flags(tcpSYN, 0))
	for name, c := range map[string]struct {
		records []*Record
		want    outcome.Failure
	}{
		"denied at the backend": {[]*Record{changed(received(1, ""), denied), silent}, outcome.FailureDenied},
		"lost":                  {[]*Record{silent}, outcome.FailureUnanswered},
		"answered late":         {[]*Record{silent, changed(sent(7, Established), flags(tcpSYN, handshake))}, ""},
		"refused":               {[]*Record{changed(sent(1, Reset), flags(tcpSYN, tcpRST))}, outcome.FailureRefused},
	} {
		if all := Join(append([]*Record{sent(1, Opened)}, c.records...), nil, at(10)); len(all) != 1 ||
			all[0].Failure() != c.want {
			t.Errorf("%s: %+v, want one that is %q", name, all, c.want)
		}
	}
}

func via(service string, r Record) *Record {
	r.Service = &Service{Name: lb.Name{Namespace: "web", Name: service}}
	return traffic(r)
}

func arriving(r Record) Record {
	r.Direction = Ingress
	return r
}

func TestGraphCountsEachFailureOnceForItsService(t *testing.T) {
	east := NewStore(StoreConfig{Capacity: 1})
	west := NewStore(StoreConfig{Capacity: 1})
	for service, n := range map[string]int{"a": 5, "b": 3} {
		for range n {
			east.Add(via(service, tcp(Opened, tcpSYN, 0)), via(service, tcp(Updated, tcpSYN, 0)))
			west.Add(traffic(Record{Kind: KindPolicy, Verdict: Dropped, Direction: Ingress}))
		}
	}
	for _, r := range []Record{tcp(Opened, tcpSYN, 0), tcp(Reset, tcpSYN, tcpRST)} {
		east.Add(via("c", r))
		west.Add(traffic(arriving(r)))
	}
	merged := MergeGraphs(graphOf(t, west, 0), graphOf(t, east, 0))
	got := map[string]string{}
	for _, e := range merged.Edges {
		got[e.Service] = fmt.Sprint(e.Attempts(), maps.Collect(e.Failures.All()), e.Failing())
	}
	if want := map[string]string{
		"web/a": "5 map[denied:5] true", "web/b": "3 map[denied:3] true", "web/c": "1 map[refused:1] false",
	}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if again := MergeGraphs(merged); !reflect.DeepEqual(again, merged) {
		t.Errorf("merged again: %+v, want %+v", again, merged)
	}
}

func TestHopsLeadThroughTheGateway(t *testing.T) {
	s := NewStore(StoreConfig{Node: "east/n1", Capacity: 1})
	world := &Who{Workload: "world"}
	ingress := &Who{Cluster: "east", Workload: "ingress"}
	add := func(from, to *Who, r *Record) {
		r.Source.Who = from
		r.Destination.Who = to
		s.Add(r)
	}
	for _, status := range []int{200, 500} {
		r := arriving(response(status, ""))
		r.Request.Parent = "Gateway/infra/edge"
		r.Request.Route = "HTTPRoute/web/shop"
		add(world, shop, via("shop", r))
	}
	opened := tcp(Established, tcpSYN, handshake)
	add(world, ingress, traffic(arriving(opened)))
	add(ingress, shop, traffic(opened))
	// Another Service selects the same pods. One of its clients was forwarded.
	add(world, shop, via("shop-lb", arriving(opened)))
	add(&Who{Cluster: "east", Workload: "world"}, shop, via("shop-lb", opened))
	var got []string
	for _, e := range graphOf(t, s, 0).Hops().Edges {
		got = append(got, fmt.Sprintf("%s>%s %s %s: %d %d %d", e.From.Workload, e.To.Workload, e.Service, e.Route,
			e.Connections, e.Requests, e.Errors))
	}
	slices.Sort(got)
	if want := []string{
		"edge>" + shop.Workload + "  : 1 0 0",
		"edge>" + shop.Workload + " web/shop HTTPRoute/web/shop: 0 2 1",
		"world>edge  : 1 0 0",
		"world>edge  HTTPRoute/web/shop: 0 2 1",
		"world>" + shop.Workload + " web/shop-lb : 2 0 0",
	}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestGraphNamesABoundedNumberOfHosts(t *testing.T) {
	s := NewStore(StoreConfig{Capacity: 1})
	for i := range 1000 {
		r := traffic(tcp(Established, tcpSYN, handshake))
		r.Destination.Who = &Who{Workload: "world", Names: []string{fmt.Sprint(i, ".test")}}
		s.Add(r)
	}
	edges := graphOf(t, s, 0).Edges
	if len(edges) != maxHostSeries+1 || edges[0].Connections != 1000-maxHostSeries || edges[1].To.Host != "0.test" {
		t.Errorf("%d edges, beginning with %+v", len(edges), edges[:2])
	}
}

// statusesOf returns the statuses of the requests that observe yields.
func statusesOf(t *testing.T, observe func(yield func(Item) error) error) (statuses []int) {
	t.Helper()
	if err := observe(func(item Item) error {
		statuses = append(statuses, item.Record.Request.Status)
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return statuses
}

func respond(s *Store, statuses ...int) {
	for _, status := range statuses {
		time.Sleep(time.Second) // in a bubble
		r := traffic(response(status, ""))
		r.Time = time.Now()
		s.Add(r)
	}
}

var failed = []Filter{{Failures: []outcome.Failure{outcome.AnyFailure}}}

func TestSuccessesDoNotEvictFailures(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewStore(StoreConfig{Node: "east/n1", Capacity: 8})
		began := time.Now()
		successes := slices.Repeat([]int{200}, 100)
		check := func(q Query, want string, reach time.Duration, short int) {
			t.Helper()
			got := statusesOf(t, func(yield func(Item) error) error { return s.Observe(t.Context(), q, yield) })
			r := q.Reach([]NodeState{s.State(), {Node: "west/", Error: "timeout"}})
			if fmt.Sprint(got) != want || r.Since.Sub(began) != reach || len(r.Short) != short {
				t.Errorf("got %v and %+v, want %s since %v", got, r, want, began.Add(reach))
			}
		}
		respond(s, append([]int{500, 501}, successes...)...)
		check(Query{Include: failed, Since: began}, "[500 501]", 0, 0)
		check(Query{Since: began, First: 3}, "[500 501 200]", 94*time.Second, 1)
		respond(s, append([]int{502}, successes...)...)
		check(Query{Include: failed, Since: began}, "[501 502]", time.Second, 1)
	})
}

func TestAddDoesNotAllocate(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewStore(StoreConfig{Capacity: 8})
		for _, r := range []*Record{via("a", tcp(Established, tcpSYN, handshake)), via("a", response(200, ""))} {
			if n := testing.AllocsPerRun(100, func() { s.Add(r) }); n != 0 {
				t.Errorf("%s: %v allocations", r.Kind, n)
			}
		}
	})
}
