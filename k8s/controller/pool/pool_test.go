package pool

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

func addrs(text string) (all []netip.Addr) {
	for field := range strings.FieldsSeq(text) {
		all = append(all, netip.MustParseAddr(field))
	}
	return all
}

func mustParse(t *testing.T, text string) Pool {
	t.Helper()
	p, err := Parse(strings.Fields(text))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.4/30":                  "10.0.0.5 10.0.0.6",
		"10.0.0.4/31 10.0.0.1/32":      "10.0.0.4 10.0.0.5 10.0.0.1",
		"10.0.0.255-10.0.1.0 10.0.2.0": "10.0.0.255 10.0.1.0 10.0.2.0",
		"fd00::/126 fd00::9-fd00::a":   "fd00::1 fd00::2 fd00::3 fd00::9 fd00::a",
	} {
		p := mustParse(t, text)
		if got := slices.AppendSeq(slices.Collect(p.addresses(IPv4)),
			p.addresses(IPv6)); !slices.Equal(got, addrs(want)) {
			t.Errorf("%s has %v, want %s", text, got, want)
		}
	}
	for text, want := range map[string]string{
		"ten": "expected a CIDR", "10.0.0.0/33": "expected a CIDR", "10.0.0.1-9": "expected a CIDR",
		"fd00::1%eth0": "expected a CIDR",
		"10.0.0.1/24":  "use 10.0.0.0/24", "10.0.0.9-10.0.0.1": "ends before", "10.0.0.1-fd00::1": "mixes",
		"10.0.0.0/24 10.0.0.7": `overlaps "10.0.0.0/24"`, "0.0.0.0/0": "reserved", "126.0.0.1-128.0.0.1": "127.0.0.0/8",
		"::ffff:10.0.0.1": "reserved", "ff02::1": "reserved",
	} {
		if _, err := Parse(strings.Fields(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", text, err, want)
		}
	}
}

// cluster writes results to statuses, as the controller does.
type cluster struct {
	t *testing.T
	*Allocator
	services map[string]Service
	problems map[string]string
	clock    int64
}

func newCluster(t *testing.T, pool string) *cluster {
	return &cluster{
		t: t, Allocator: New(mustParse(t, pool)), services: map[string]Service{}, problems: map[string]string{},
	}
}

func (c *cluster) put(name string, edits ...func(*Service)) {
	s, ok := c.services[name]
	c.clock++
	if !ok {
		s = Service{Name: name, Created: time.Unix(c.clock, 0), Wanted: true, Families: []Family{IPv4}}
	}
	for _, edit := range edits {
		edit(&s)
	}
	c.services[name] = s
	c.Put(s)
}

func (c *cluster) remove(name string) {
	delete(c.services, name)
	c.Delete(name)
}

func (c *cluster) settle() {
	for results := c.Flush(); len(results) > 0; results = c.Flush() {
		for _, r := range results {
			c.problems[r.Name] = fmt.Sprint(r.Problems)
			if s := c.services[r.Name]; !strings.HasPrefix(r.Name, "foreign") && !slices.Equal(s.Status, r.Addresses) {
				c.put(r.Name, func(s *Service) { s.Status = r.Addresses })
			}
		}
	}
}

func (c *cluster) restart(p Pool) {
	nodes := c.nodes
	c.Allocator = New(p)
	for name, addresses := range nodes {
		c.SetNode(name, addresses)
	}
	for _, s := range c.services {
		c.Put(s)
	}
}

func (c *cluster) expect(name, addresses, problem string) {
	c.t.Helper()
	c.settle()
	got := c.problems[name]
	if !slices.Equal(c.services[name].Status, addrs(addresses)) || !strings.Contains(got, problem) ||
		(problem == "" && got != "[]") {
		c.t.Fatalf("%s has %v and %s, want [%s] and %q", name, c.services[name].Status, got, addresses, problem)
	}
}

func requests(text string) func(*Service) { return func(s *Service) { s.Requested = addrs(text) } }
func shows(text string) func(*Service)    { return func(s *Service) { s.Status = addrs(text) } }
func families(f ...Family) func(*Service) { return func(s *Service) { s.Families = f } }
func unwanted(s *Service)                 { s.Wanted = false }

func TestReuseAndExhaustion(t *testing.T) {
	c := newCluster(t, "10.0.0.1-10.0.0.3")
	c.put("a")
	c.put("b")
	c.expect("b", "10.0.0.2", "")
	c.remove("b")
	c.put("a", unwanted)
	c.expect("a", "", "")
	for _, name := range []string{"c", "d", "e", "f"} {
		c.put(name)
	}
	c.expect("c", "10.0.0.3", "")
	c.expect("d", "10.0.0.2", "")
	c.expect("e", "10.0.0.1", "")
	c.expect("f", "", "no free IPv4 address")
	c.remove("c")
	c.expect("f", "10.0.0.3", "")
}

func TestRequests(t *testing.T) {
	c := newCluster(t, "10.0.0.0/29 fd00::/64")
	c.put("any")
	c.put("first", requests("10.0.0.1"))
	c.put("second", requests("10.0.0.1"))
	c.expect("any", "10.0.0.2", "")
	c.expect("first", "10.0.0.1", "")
	c.expect("second", "", "in use by another Service")
	c.put("first", requests("10.0.0.5 10.0.0.7"))
	c.expect("first", "10.0.0.5", "10.0.0.7 is not in the address pool")
	c.expect("second", "10.0.0.1", "")
	c.put("second", requests(""), func(s *Service) { s.Frozen = true })
	c.expect("second", "10.0.0.1", "")
	c.put("six", requests("fd00::7"))
	c.expect("six", "", "not in spec.ipFamilies")
}

func TestFamilies(t *testing.T) {
	c := newCluster(t, "10.0.0.0/29 fd00::/64")
	c.put("a", families(IPv6, IPv4))
	c.expect("a", "fd00::1 10.0.0.1", "")
	c.restart(mustParse(t, "10.0.0.0/29"))
	c.expect("a", "10.0.0.1", "")
	c.put("a", func(s *Service) { s.Required = true })
	c.expect("a", "10.0.0.1", "no IPv6 addresses")
	c.put("a", families(IPv6), func(s *Service) { s.Required = false })
	c.expect("a", "", "no IPv6 addresses")
}

func TestAddressesOfOthers(t *testing.T) {
	c := newCluster(t, "10.0.0.0/29")
	c.SetNode("n1", addrs("10.0.0.1"))
	c.put("foreign", unwanted, shows("10.0.0.2"))
	c.put("a")
	c.put("b", requests("10.0.0.1"))
	c.expect("a", "10.0.0.3", "")
	c.expect("b", "", "in use by node n1")
	c.SetNode("n1", addrs("10.0.0.3"))
	c.expect("a", "10.0.0.4", "")
	c.expect("b", "10.0.0.1", "")
}

func TestDuplicateGoesToTheOldest(t *testing.T) {
	c := newCluster(t, "10.0.0.0/29")
	c.put("z", shows("10.0.0.5"))
	c.put("a", shows("10.0.0.5"))
	c.expect("z", "10.0.0.5", "")
	c.expect("a", "10.0.0.1", "")
}

func TestRandomHistories(t *testing.T) {
	c := newCluster(t, "10.0.0.0/29 fd00::/126")
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		name := fmt.Sprint(random.IntN(10))
		address := fmt.Sprint("10.0.0.", random.IntN(8))
		switch random.IntN(7) {
		case 0:
			c.remove(name)
		case 1:
			c.put(name, requests(address))
		case 2:
			c.put(name, families(IPv4, IPv6), requests(""))
		case 3:
			c.put(name, func(s *Service) { s.Wanted = !s.Wanted })
		case 4:
			c.SetNode("n", addrs(address))
		default:
			c.put(name, families(IPv4))
		}
		c.settle()
		used := slices.Clone(c.nodes["n"])
		for _, s := range c.services {
			for _, a := range s.Status {
				if slices.Contains(used, a) || !c.pool.Contains(a) {
					t.Fatalf("%s has %s, which is not free: %v", s.Name, a, c.services)
				}
				used = append(used, a)
			}
		}
		if random.IntN(10) == 0 {
			before := maps.Clone(c.services)
			c.restart(c.pool)
			c.settle()
			if !maps.EqualFunc(before,
				c.services, func(a, b Service) bool { return slices.Equal(a.Status, b.Status) }) {
				t.Fatalf("a restart changed %v to %v", before, c.services)
			}
		}
	}
}
