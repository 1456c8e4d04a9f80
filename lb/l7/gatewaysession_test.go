package l7

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv/port"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
)

// fleet is two gateway nodes with the same rows and pods.
type fleet struct {
	t       *testing.T
	nodes   [2]*edge
	clients [2]*http.Transport
	pods    map[string]*fleetPod
}

type fleetPod struct {
	target lb.Target
	server *httptest.Server
	// status replaces 200 if it is set.
	status atomic.Int32
}

func newFleet(t *testing.T, http2 bool) *fleet {
	f := &fleet{t: t, pods: map[string]*fleetPod{}}
	for i := range f.nodes {
		f.nodes[i] = newEdge(t, nil, plain)
		f.clients[i] = clientOf(t, f.nodes[i].address, http2, nil)
	}
	return f
}

func (f *fleet) apply(u state.Update) {
	for _, node := range f.nodes {
		node.feed.apply([]state.Update{u})
	}
}

func fleetPort(service string) routing.ServicePort {
	return routing.ServicePort{Service: lb.Name{Namespace: "shop", Name: service}, Port: "80"}
}

// service declares a Service with the pods NAME0 and so on, in cluster east.
func (f *fleet) service(name string, pods int) routing.Backend {
	f.options(name, lb.DefaultL7Options())
	for i := range pods {
		f.addPod(name, fmt.Sprint(name, i), "east")
	}
	return routing.Backend{ServicePort: fleetPort(name), Weight: 1}
}

func (f *fleet) options(service string, o lb.L7Options) {
	f.apply(state.Update{Route: &lb.Route{Port: fleetPort(service).Key(l4.TCP, lb.IPv4), Options: o}})
}

func (f *fleet) addPod(service, name, cluster string) {
	p := new(fleetPod)
	p.server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if status := p.status.Load(); status != 0 {
			w.WriteHeader(int(status))
		}
		reporter(name)(w, r)
	}))
	p.server.Listener.Close()
	p.server.Listener = port.Listen(f.t) // Some tests stop the pod.
	p.server.Start()
	f.t.Cleanup(p.server.Close)
	at := addr(f.t, p.server.Listener.Addr().String())
	p.target = lb.Target{
		Port: fleetPort(service).Key(l4.TCP, lb.IPv4), Address: at.Addr(), Number: at.Port(),
		Cluster: cluster, Node: "node-of-" + name,
	}
	f.pods[name] = p
	f.changePod(name, func(*lb.Target) {})
}

func (f *fleet) changePod(name string, change func(*lb.Target)) {
	target := f.pods[name].target
	change(&target)
	f.apply(state.Update{Target: &target})
}

func (f *fleet) route(kind string, rules ...routing.Rule) {
	for _, node := range f.nodes {
		node.route(kind, "web", rules...)
	}
}

// visitor is a client with a cookie jar. It alternates between the nodes.
type visitor struct {
	f           *fleet
	cookie, pod string
	node        int
	// issued is the cookie of the latest response, or nil.
	issued *http.Cookie
}

func (v *visitor) get(path string, headers ...string) (pod string) {
	v.f.t.Helper()
	if v.cookie != "" {
		headers = append(headers, "Cookie: s="+v.cookie)
	}
	v.node = 1 - v.node
	o := send(v.f.t, v.f.clients[v.node], "GET http://a.test"+path, headers...)
	v.issued = nil
	if len(o.Cookies()) > 0 {
		v.issued = o.Cookies()[0]
		v.cookie = v.issued.Value
	}
	v.pod = o.seen.Backend
	return v.pod
}

// open starts n sessions, and counts them by pod.
func (f *fleet) open(n int) (all []*visitor, byPod map[string]int) {
	byPod = map[string]int{}
	for i := range n {
		all = append(all, &visitor{f: f, node: i % 2})
		byPod[all[i].get("/")]++
	}
	return all, byPod
}

// movedSessions sends a request of each session to each node.
func movedSessions(all []*visitor) (n int) {
	for _, v := range all {
		before := v.pod
		if first, second := v.get("/"), v.get("/"); first != before || second != before {
			n++
		}
	}
	return n
}

func sticky(s routing.Session, backends ...routing.Backend) routing.Rule {
	s.Cookie = "s"
	return routing.Rule{Backends: backends, Session: &s}
}

func TestSessionsSurviveScalingAndWeights(t *testing.T) {
	bothVersions(t, func(t *testing.T, http2 bool) {
		f := newFleet(t, http2)
		a := f.service("a", 4)
		b := f.service("b", 1)
		weigh := func(toA, toB int32) {
			a.Weight = toA
			b.Weight = toB
			f.route(routing.KindHTTPRoute, sticky(routing.Session{}, a, b))
		}
		weigh(1, 0)
		sessions, byPod := f.open(200)
		t.Logf("200 sessions by pod: %v", byPod)
		want(t, "pods in use", len(byPod), 4)
		for _, step := range []struct {
			name   string
			change func()
			// fresh is a pod that new sessions must use, and stale one that they must not.
			fresh, stale string
		}{
			{"scaling from 4 to 5 pods", func() { f.addPod("a", "a4", "east") }, "a4", "b0"},
			{"a split of 50/50", func() { weigh(50, 50) }, "b0", ""},
			{"weight 0", func() { weigh(0, 1) }, "b0", "a0"},
			{"a cluster weight of 0", func() {
				weigh(1, 0)
				f.addPod("a", "west", "west")
				o := lb.DefaultL7Options()
				o.Weights = []lb.ClusterWeight{{Cluster: "east"}, {Cluster: "west", Weight: 1}}
				f.options("a", o)
			}, "west", "a0"},
			{"the start of a pod's termination", func() {
				f.options("a", lb.DefaultL7Options())
				f.changePod("a0", func(t *lb.Target) {
					t.Terminating = true
					t.Quarantined = true
				})
			}, "a1", "a0"},
		} {
			step.change()
			moved := movedSessions(sessions)
			_, byPod = f.open(100)
			t.Logf("after %s: %d of 200 sessions moved; 100 new ones by pod: %v", step.name, moved, byPod)
			if moved > 0 || byPod[step.fresh] == 0 || byPod[step.stale] > 0 {
				t.Errorf("after %s, no session may move, and new ones must use %s but not %q",
					step.name, step.fresh, step.stale)
			}
		}
		for _, v := range sessions {
			if v.issued != nil {
				t.Fatalf("a session that stayed got another cookie: %v", v.issued)
			}
		}
	})
}

func TestSessionsLeaveLostPods(t *testing.T) {
	for name, lose := range map[string]func(f *fleet, pod string){
		"removed": func(f *fleet, pod string) { f.apply(state.Update{TargetGone: &f.pods[pod].target.TargetKey}) },
		"dead node": func(f *fleet, pod string) {
			f.changePod(pod, func(t *lb.Target) {
				t.NodeDown = true
				t.Quarantined = true
				t.Terminating = true
			})
		},
		"drained cluster": func(f *fleet, pod string) {
			f.changePod(pod, func(t *lb.Target) {
				t.Drained = true
				t.Quarantined = true
			})
		},
		"refuses connections": func(f *fleet, pod string) { f.pods[pod].server.Close() },
		"responds with 503":   func(f *fleet, pod string) { f.pods[pod].status.Store(503) },
	} {
		t.Run(name, func(t *testing.T) {
			bothVersions(t, func(t *testing.T, http2 bool) {
				f := newFleet(t, http2)
				f.route(routing.KindHTTPRoute, sticky(routing.Session{}, f.service("a", 4)))
				v := &visitor{f: f}
				lost := v.get("/")
				lose(f, lost)
				if pod := v.get("/"); pod == lost || pod == "" || v.issued == nil {
					t.Fatalf("after the loss of %s, the session got pod %q and cookie %v", lost, pod, v.issued)
				}
				f.pods[lost].status.Store(0)
				f.changePod(lost, func(*lb.Target) {})
				want(t, "moves after the pod has recovered", movedSessions([]*visitor{v}), 0)
				want(t, "another cookie", v.issued, nil)
			})
		})
	}
}

func TestSessionMayOutlastAFailure(t *testing.T) {
	for _, balanced := range []bool{false, true} {
		for _, keep := range []bool{false, true} {
			f := newFleet(t, false)
			session := routing.Session{Balanced: balanced, KeepOnFailure: keep}
			f.route(routing.KindIngress, sticky(session, f.service("a", 3)))
			v := &visitor{f: f}
			first := v.get("/")
			f.pods[first].status.Store(503)
			second := v.get("/")
			f.pods[first].status.Store(0)
			if last := v.get("/"); second == first || last != map[bool]string{true: first, false: second}[keep] {
				t.Errorf("%+v: the session went to %s, %s and %s", session, first, second, last)
			}
		}
	}
}

func TestBalancedSessionsFillNewPods(t *testing.T) {
	f := newFleet(t, false)
	f.route(routing.KindIngress, sticky(routing.Session{Balanced: true}, f.service("a", 4)))
	sessions, _ := f.open(200)
	want(t, "moves without a change", movedSessions(sessions), 0)
	f.addPod("a", "a4", "east")
	if n := movedSessions(sessions); n < 5 || n > 100 {
		t.Errorf("a fifth pod moved %d of 200 sessions, want about 40", n)
	}
}

func TestSessionsAndCanaries(t *testing.T) {
	for _, balanced := range []bool{false, true} {
		f := newFleet(t, false)
		a := f.service("a", 1)
		b := f.service("b", 1)
		split := func(c routing.Canary) {
			c.Header = "canary"
			f.route(routing.KindIngress, sticky(routing.Session{Balanced: balanced}, a),
				routing.Rule{Backends: []routing.Backend{b}, Canary: &c})
		}
		split(routing.Canary{Weight: 50})
		sessions, byPod := f.open(60)
		want(t, "pods in use", len(byPod), 2)
		for _, weight := range []int{0, 100} {
			split(routing.Canary{Weight: weight})
			want(t, fmt.Sprint("moves at weight ", weight), movedSessions(sessions), 0)
		}
		for _, v := range sessions {
			own := v.pod
			want(t, "by header", v.get("/", "Canary: always")+v.get("/", "Canary: never"), "b0a0")
			want(t, "without the header again", v.get("/"), own)
		}

		split(routing.Canary{Weight: 100, IgnoresSession: true})
		v := &visitor{f: f}
		want(t, "a legacy canary", v.get("/"), "b0")
		want(t, "its cookie", v.cookie, "")
		f.route(routing.KindIngress, sticky(routing.Session{Balanced: balanced}, a))
		for _, v := range sessions {
			want(t, "after the canary's removal", v.get("/"), "a0")
		}
	}
}

// An Ingress with one session-cookie-path has one cookie for all of its Services.
func TestRulesShareASessionCookie(t *testing.T) {
	f := newFleet(t, false)
	first := sticky(routing.Session{}, f.service("a", 3))
	second := sticky(routing.Session{}, f.service("b", 3))
	second.Matches = []routing.Match{{Path: "/b"}}
	f.route(routing.KindIngress, first, second)
	sessions, _ := f.open(20)
	before := map[*visitor]string{}
	for _, v := range sessions {
		before[v] = v.get("/b") + v.get("/")
	}
	f.addPod("a", "a3", "east")
	f.addPod("b", "b3", "east")
	for _, v := range sessions {
		want(t, "pods", v.get("/b")+v.get("/"), before[v])
		want(t, "another cookie", v.issued, nil)
	}
}

func TestOpaqueCookieSelectsByItsHash(t *testing.T) {
	f := newFleet(t, false)
	a := f.service("a", 4)
	b := f.service("b", 3)
	f.route(routing.KindHTTPRoute, sticky(routing.Session{}, a, b))
	// The hash selects the Service and then the endpoint.
	byHash := func(cookie string) string {
		hash := balance.Hash([]byte(cookie))
		port, _ := f.nodes[0].table.Port([]routing.Backend{a, b}[hash>>63].Key(l4.TCP, lb.IPv4))
		e, _ := port.Pick(&balance.Query{Hash: hash, Hashed: true, Sticky: true})
		return strings.TrimPrefix(e.Target().Node, "node-of-")
	}
	sessions, _ := f.open(50)
	for range 50 {
		v := &visitor{f: f, cookie: rand.Text()}
		pod := byHash(v.cookie)
		sessions = append(sessions, v)
		if v.get("/") != pod || v.issued == nil {
			t.Errorf("an opaque cookie for %s got pod %s and cookie %v", pod, v.pod, v.issued)
		}
	}
	f.addPod("a", "a4", "east")
	want(t, "moves", movedSessions(sessions), 0)
}

func TestForeignSessionCookiesStayWithinTheRule(t *testing.T) {
	f := newFleet(t, false)
	a := f.service("a", 1)
	private := f.service("private", 1)
	f.route(routing.KindHTTPRoute, sticky(routing.Session{}, private))
	v := &visitor{f: f}
	v.get("/")
	private.Invalid = "not granted"
	private.Weight = 0
	f.route(routing.KindHTTPRoute, sticky(routing.Session{}, a, private))
	for _, cookie := range []string{v.cookie, v.cookie[:20], "1..", "1.!.", "1." + strings.Repeat("A", 4000)} {
		want(t, cookie, (&visitor{f: f, cookie: cookie}).get("/"), "a0")
	}
}

func TestSessionSettings(t *testing.T) {
	f := newFleet(t, false)
	a := f.service("a", 1)
	b := f.service("b", 1)
	f.route(routing.KindIngress, sticky(routing.Session{
		Path: "/p", Domain: "a.test", Secure: true, SameSite: "Lax", MaxAge: time.Hour,
	}, a))
	v := &visitor{f: f}
	v.get("/")
	if c := v.issued; c.Path != "/p" || c.Domain != "a.test" || !c.Secure || !c.HttpOnly ||
		c.SameSite != http.SameSiteLaxMode || c.MaxAge > 3600 || c.MaxAge < 3000 {
		t.Errorf("the cookie is %v", c)
	}

	a.Weight = 0
	f.route(routing.KindHTTPRoute, sticky(routing.Session{InHeader: true, Lifetime: time.Hour}, a, b))
	o := send(t, f.clients[0], "GET http://a.test/", "S: "+v.cookie)
	want(t, "a session in a header", o.seen.Backend+o.Header.Get("S"), "a0")
	f.route(routing.KindHTTPRoute, sticky(routing.Session{InHeader: true, Lifetime: time.Nanosecond}, a, b))
	o = send(t, f.clients[0], "GET http://a.test/", "S: "+v.cookie)
	if o.seen.Backend != "b0" || o.Header.Get("S") == "" || len(o.Cookies()) > 0 {
		t.Errorf("an expired session got pod %s and the headers %v", o.seen.Backend, o.Header)
	}
}
