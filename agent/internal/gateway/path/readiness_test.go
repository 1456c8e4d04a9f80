package path

import (
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table/tabletest"
	"causeway/datapath"
	"causeway/identity"
	"causeway/lb/routing"
	"causeway/tunnel/host"
)

const (
	none = gossip.NotReady
	keep = gossip.ReadyToKeep
	part = gossip.ReadyInPart
	full = gossip.ReadyToServe
)

var vip = netip.MustParseAddr("192.0.2.9")

func at(level gossip.ReadinessLevel) *gossip.Readiness {
	return &gossip.Readiness{Services: level, Gateways: level}
}

// ranked returns three members in the order in which they get vip.
func ranked() (all []member) {
	for rest := cluster(3); len(rest) > 0; {
		first := favorite(claim{address: vip}, rest)
		i := slices.IndexFunc(rest, func(m member) bool { return m.name.Node == first })
		all = append(all, rest[i])
		rest = slices.Delete(rest, i, i+1)
	}
	return all
}

func TestElectByReadiness(t *testing.T) {
	const nobody = -1
	type reports = [3]*gossip.Readiness
	noProxy := &gossip.Readiness{Services: full}
	linkDown := &gossip.Readiness{Services: full, Gateways: full, Down: subnet}
	offline := &gossip.Readiness{Services: full, Gateways: full, Offline: true}
	for name, c := range map[string]struct {
		reports        reports
		service        bool
		previous, want int
	}{
		"all ready":                  {reports{at(full), at(full), at(full)}, false, 1, 0},
		"rebooted":                   {reports{at(none), at(full), at(full)}, false, 1, 1},
		"rebooted before a takeover": {reports{at(none), at(full), at(full)}, false, 0, 1},
		"waiting for a peer":         {reports{at(part), at(part), at(full)}, false, 2, 2},
		"all waiting for a peer":     {reports{at(none), at(part), at(part)}, false, 2, 1},
		"restarted owner":            {reports{at(keep), at(full), at(full)}, false, 0, 0},
		"restarted after a move":     {reports{at(keep), at(full), at(full)}, false, 1, 1},
		"no proxy":                   {reports{noProxy, at(full), at(full)}, false, 0, 1},
		"no proxy, for a Service":    {reports{noProxy, at(full), at(full)}, true, 0, 0},
		"links down":                 {reports{linkDown, offline, at(full)}, true, 0, 2},
		"none ready":                 {reports{at(none), noProxy, linkDown}, false, 0, nobody},
	} {
		members := ranked()
		want := ""
		for i := range members {
			members[i].readiness = c.reports[i]
		}
		if c.want != nobody {
			want = members[c.want].name.Node
		}
		one := claim{address: vip, proxied: !c.service, known: true, previous: members[c.previous].name.Node}
		if got, _ := elect(one, members); got != want {
			t.Errorf("%s: node %q is elected, want %q", name, got, want)
		}
	}
}

func TestOwnReadiness(t *testing.T) {
	type step struct {
		what               string
		change             func(*condition)
		after              time.Duration
		services, gateways gossip.ReadinessLevel
	}
	unchanged := func(*condition) {}
	for name, test := range map[string]struct {
		start readiness
		steps []step
	}{
		"reboot": {readiness{}, []step{
			{"without etcd", unchanged, time.Hour, none, none},
			{"proxy starting", func(c *condition) {
				c.electing = true
				c.listening = true
			}, 0, part, none},
			{"proxy serving", func(c *condition) { c.serving = true }, 0, part, part},
			{"peers read", func(c *condition) { c.peersSynced = true }, 0, full, full},
			{"a new peer", func(c *condition) { c.peersSynced = false }, 0, full, full},
			{"routes failing", func(c *condition) { c.failed = true }, 0, full, part},
			{"proxy crashed", func(c *condition) {
				c.failed = false
				c.serving = false
			}, time.Hour, full, full},
			{"proxy not back", unchanged, proxyGrace, full, none},
			{"proxy back", func(c *condition) { c.serving = true }, 0, full, full},
			{"proxy given up", func(c *condition) {
				c.serving = false
				c.listening = false
			}, 0, full, none},
		}},
		"exclusion label": {readiness{proxyUp: true, peersSynced: true}, []step{
			{"set", func(c *condition) {
				c.electing = true
				c.listening = true
				c.excluded = true
			}, 0, part, part},
			{"removed", func(c *condition) { c.excluded = false }, 0, full, full},
		}},
		"restart": {readiness{resumed: true, proxyUp: true, peersSynced: true}, []step{
			{"proxy not adopted yet", func(c *condition) { c.listening = true }, 0, keep, keep},
			{"with etcd", func(c *condition) { c.electing = true }, time.Second, full, full},
		}},
		"restart without etcd": {readiness{resumed: true, proxyUp: true}, []step{
			{"proxy adopted", func(c *condition) {
				c.listening = true
				c.serving = true
			}, time.Hour, keep, keep},
			{"proxy lost", func(c *condition) {
				c.listening = false
				c.serving = false
			}, 0, keep, none},
		}},
	} {
		r := test.start
		now := time.Now()
		c := condition{}
		for _, s := range test.steps {
			s.change(&c)
			now = now.Add(s.after)
			if got, _ := r.update(c, now); got.Services != s.services || got.Gateways != s.gateways {
				t.Errorf("%s, %s: %+v, want levels %d and %d", name, s.what, got, s.services, s.gateways)
			}
		}
	}
}

func TestLostSubnets(t *testing.T) {
	v6 := []netip.Prefix{netip.MustParsePrefix("2001:db8::/64")}
	var r readiness
	for _, step := range []struct {
		links   []datapath.Link
		down    []netip.Prefix
		offline bool
	}{
		{[]datapath.Link{{Running: true, Subnets: subnet}, {Running: true, Subnets: v6}}, nil, false},
		{[]datapath.Link{{Running: true, Subnets: subnet}, {}}, v6, false},
		{[]datapath.Link{{Subnets: subnet}, {Running: true, Subnets: v6}}, subnet, false},
		{[]datapath.Link{{Subnets: subnet}, {}}, slices.Concat(subnet, v6), true},
	} {
		if down, offline := r.lostSubnets(step.links); !slices.Equal(down, step.down) || offline != step.offline {
			t.Errorf("%+v: %v are down, offline is %v", step, down, offline)
		}
	}
}

// kernel records announcements.
type kernel struct {
	Kernel
	announced []datapath.Announcement
}

func (k *kernel) Announced() ([]datapath.Announcement, error) { return k.announced, nil }
func (k *kernel) Advertise([]datapath.Announcement) error     { return nil }
func (k *kernel) Probe([]datapath.Announcement) error         { return nil }

func (k *kernel) Announce(all []datapath.Announcement) error {
	k.announced = all
	return nil
}

func (k *kernel) Attachment() *datapath.Attachment {
	return &datapath.Attachment{Links: []datapath.Link{{Index: 1, Running: true, Subnets: subnet}}}
}

// second is the announcer of the node that is the second choice for a Gateway's vip.
type second struct {
	announcer
	t      *testing.T
	kernel kernel
	others map[string]*gossip.Readiness
	now    time.Time
}

func newSecond(t *testing.T) *second {
	s := &second{t: t, others: map[string]*gossip.Readiness{}, now: time.Now()}
	tables := tabletest.New(t)
	self := ranked()[1].name.Node
	for _, m := range ranked()[:2] {
		tabletest.Put(t, tables, tables.Nodes, identity.Node{
			Cluster: "east", Name: m.name.Node, Gateways: true, Subnets: subnet, Local: m.name.Node == self,
		})
	}
	tabletest.Put(t, tables, tables.Announcements, &routing.Announcement{
		ID: routing.ID{Kind: routing.KindGateway, Name: "web"}, Addresses: []netip.Addr{vip},
	})
	s.cfg = Config{
		Tables: tables, Node: identity.Node{Cluster: "east", Name: self}, Gateway: &s.kernel,
		Solicited: new(host.Solicited), Log: slog.New(slog.DiscardHandler),
	}
	s.election = s
	return s
}

func (*second) SetReadiness(gossip.Readiness)               {}
func (s *second) Readinesses() map[string]*gossip.Readiness { return s.others }

// expect runs a step after some time. first is nil if that node is unknown.
func (s *second) expect(what string, after time.Duration, first, own *gossip.Readiness, announces bool) {
	s.t.Helper()
	if first != nil {
		s.others[ranked()[0].name.Node] = first
	}
	s.own, s.stale, s.now = *own, true, s.now.Add(after)
	addresses := map[netip.Addr]bool{vip: true}
	p := plan{Virtual: addresses, proxied: addresses}
	n := node{isNode: func(netip.Addr) bool { return false }, reject: func(netip.Addr) string { return "" }}
	if _, err := s.step(s.cfg.Tables.DB.ReadTxn(), p, n, true, s.now); err != nil {
		s.t.Fatal(err)
	}
	if got := len(s.kernel.announced) > 0; got != announces || (len(s.report.Served) > 0) != announces {
		s.t.Errorf("%s: it announces %v, and reports %+v", what, s.kernel.announced, s.report)
	}
}

func TestAnnouncerFollowsReadiness(t *testing.T) {
	s := newSecond(t)
	s.expect("no proxy runs yet", 0, at(none), at(none), false)
	s.expect("its proxy is the first", time.Second, at(none), at(full), false)
	s.expect("the other is late", favoriteWait, at(none), at(full), true)
	s.expect("the other is ready", 0, at(full), at(full), false)
	s.expect("the other fails", time.Minute, at(none), at(full), true)
	s.expect("both fail", time.Minute, at(none), at(none), false)
	if len(s.problems)+len(s.report.Unserved) > 0 {
		t.Errorf("a brief vacancy is reported: %q, %+v", s.problems, s.report)
	}
	s.expect("both stay down", vacancyTime, at(none), at(none), false)
	if len(s.problems) != 1 || len(s.report.Unserved) != 1 {
		t.Errorf("a lasting vacancy is not reported: %q, %+v", s.problems, s.report)
	}
}

func TestRestartedStandInKeepsItsAddress(t *testing.T) {
	s := newSecond(t)
	s.kernel.announced = onLinks(vip, s.kernel.Attachment().Links)
	s.expect("before gossip has any facts", 0, nil, at(full), true)
	s.expect("with the facts from before the other's reboot", time.Second, at(keep), at(full), true)
	s.expect("after settling", settleTime, at(keep), at(full), true)
}
