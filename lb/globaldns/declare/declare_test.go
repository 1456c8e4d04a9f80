package declare

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/lb/routing"
)

var zones = []string{"g.test"}

// request is that of the Service NAMESPACE/web at 192.0.2.1, created at a second.
func request(namespace string, created int64, hosts string, more ...string) (Request, []string) {
	annotations := map[string]string{Annotation: "true", AnnotationHosts: hosts}
	for pair := range slices.Chunk(more, 2) {
		annotations[pair[0]] = pair[1]
	}
	id := routing.ID{Kind: routing.KindService, Namespace: namespace, Name: "web"}
	s := Parse(annotations)
	r, warnings := s.Request(Request{Source: id,
		ID: IDOf(id, id), Created: time.Unix(created, 0).UTC(),
		Endpoint: Endpoint([]netip.Addr{netip.MustParseAddr("192.0.2.1")}, nil, 80)}, Hosts{"": {Services: []lb.Name{{Namespace: namespace, Name: "web"}}}}, zones)
	return r, append(s.Problems, warnings...)
}

func valid(namespace string, created int64, hosts string, more ...string) Request {
	r, _ := request(namespace, created, hosts, more...)
	return r
}

// store stands for etcd. Each update is by a new leader.
type store []kvstore.Entry

func (s *store) update(requests ...Request) (*Registry, []kvstore.Op) {
	r := NewRegistry(*s)
	ops := r.Update(requests)
	for _, op := range ops {
		*s = slices.DeleteFunc(*s, func(e kvstore.Entry) bool { return e.Key == op.Key })
		if op.Kind == kvstore.OpPut {
			*s = append(*s, kvstore.Entry{Key: op.Key, Value: op.Value})
		}
	}
	return r, ops
}

func (s store) expect(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	for _, e := range s {
		d, err := globaldns.DecodeDeclaration(e.Key, e.Value)
		if err != nil {
			t.Fatal(err)
		}
		for _, h := range d.Hosts {
			got = append(got, d.Namespace+" "+h.Name)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("stored %q, want %q", got, want)
	}
}

func TestBadValuesAreReported(t *testing.T) {
	for _, c := range []struct{ key, value, want string }{
		{Annotation, "yes", `want "true" or "false"`},
		{AnnotationHosts, "a_b.g.test", "is not a domain name"},
		{AnnotationHosts, "shop.other.test", "outside the global DNS zones (g.test): shop.other.test"},
		{AnnotationHosts, "shopg.test", "outside"},
		{AnnotationHosts, "east.ns.g.test", "reserved"},
		{AnnotationTarget, "192.0.2.300", "want unicast IPs"},
		{AnnotationTarget, "127.0.0.1", "want unicast IPs"},
		{AnnotationTarget, "192.0.2.1,lb.example.com", "want unicast IPs"},
		{lb.AnnotationClusters, "east", "previous weights"},
	} {
		if _, got := request("a", 1, "shop.g.test", c.key, c.value); len(got) != 1 || !strings.Contains(got[0], c.want) {
			t.Errorf("%s: %s gave %q, want %q", c.key, c.value, got, c.want)
		}
	}
	if got := Parse(map[string]string{AnnotationHosts: "shop.g.test"}); got.Enabled || len(got.Problems) != 1 {
		t.Errorf("hosts alone gave %+v", got)
	}
	r, warnings := request("a", 1, " Shop.G.test., shop.g.test,", AnnotationTarget, "LB.example.com.")
	if len(warnings) > 0 || len(r.Hosts) != 1 || r.Hosts[0].Name != "shop.g.test" ||
		r.Hostname != "lb.example.com" || r.Addresses != nil {
		t.Errorf("got %+v and %q", r, warnings)
	}
}

func TestTooManyNamesKeepTheFirst(t *testing.T) {
	var names []string
	for i := range globaldns.MaxHosts + 2 {
		names = append(names, fmt.Sprintf("n%03d.g.test", i))
	}
	if r, warnings := request("a", 1, strings.Join(names, ",")); r.Check() != nil || len(warnings) != 1 {
		t.Errorf("got %v and %q", r.Check(), warnings)
	}
}

func TestANameStaysWithItsNamespace(t *testing.T) {
	var s store
	owner := valid("a", 5, "shop.g.test,*.apps.g.test")
	older := valid("b", 1, "shop.g.test,x.y.apps.g.test,own.g.test")
	s.update(owner)
	r, _ := s.update(older, owner)
	s.expect(t, "a *.apps.g.test", "a shop.g.test", "b own.g.test")
	if got := r.Warnings(); len(got) != 1 || len(got[older.Source]) != 2 {
		t.Errorf("warnings: %q", got)
	}
	if _, ops := s.update(owner, older); len(ops) > 0 {
		t.Errorf("a new leader rewrote %v", ops)
	}
	if _, ops := s.update(older); len(ops) != 2 || ops[1].Kind != kvstore.OpDelete {
		t.Errorf("the deletion must come last: %v", ops)
	}
	s.expect(t, "b own.g.test", "b shop.g.test", "b x.y.apps.g.test")
	// A later wildcard takes no name away.
	s.update(older, valid("a", 0, "*.g.test"))
	s.expect(t, "a *.g.test", "b own.g.test", "b shop.g.test", "b x.y.apps.g.test")
}

func TestTheOldestNewRequestWins(t *testing.T) {
	s := store{{Key: globaldns.DeclarationsPrefix + "damaged", Value: []byte("{")}}
	s.update(valid("a", 2, "shop.g.test"), valid("b", 1, "shop.g.test"))
	s.expect(t, "b shop.g.test")
}

func TestATypoKeepsThePreviousValue(t *testing.T) {
	var s store
	s.update(valid("a", 1, "shop.g.test", lb.AnnotationClusters, "east=90,west=10", AnnotationTarget, "198.51.100.1"))
	typos := valid("a", 1, "shop.g.test", lb.AnnotationClusters, "east:9", AnnotationTarget, "198.51.100.")
	if _, ops := s.update(typos); len(ops) > 0 {
		t.Errorf("the declaration became %s", ops[0].Value)
	}
}

func TestANewObjectWithAnInvalidOrderPublishesNothing(t *testing.T) {
	var s store
	s.update(valid("a", 1, "shop.g.test", lb.AnnotationFailover, "east;west"))
	s.expect(t)

	s.update(valid("a", 1, "shop.g.test", lb.AnnotationFailover, "east,west"))
	s.expect(t, "a shop.g.test")
}
