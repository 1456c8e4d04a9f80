package history

import (
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/observe/api"
)

var proxied = map[string]string{lb.AnnotationL7: "enabled"}

// inOutage runs a test on a node whose requests have failed in both clusters for a minute.
func inOutage(t *testing.T, test func(*bed, *agent, *fakeProxy)) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, proxied, "east", "west")
		p := b.addProxy("node1")
		a := b.start("node1")
		a.wantKinds()

		p.fail("east", "west")
		a.wantKinds(api.EventServiceDown)
		test(b, a, p)
	})
}

func TestProxyFindsFailingCluster(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, proxied, "east", "west")
		p := b.addProxy("node1")
		a := b.start("node1")
		a.want()

		p.fail("west")
		a.want("default/shop failed over to east: its backends in west are failing")
		p.fail()
		a.wantKinds(api.EventRecovered)
		b.wantAnnounced("failover recovered")

		// Health checks need no requests, neither to fail nor to pass.
		p.set(func(w *proxyWorld) { *w = proxyWorld{idle: true, unhealthy: []string{"west"}} })
		a.want("default/shop failed over to east: its backends in west are failing")
		p.set(func(w *proxyWorld) { w.unhealthy = nil })
		a.wantKinds(api.EventRecovered)
	})
}

func TestPausedProxyIsNoRecovery(t *testing.T) {
	inOutage(t, func(b *bed, a *agent, p *fakeProxy) {
		p.set(func(w *proxyWorld) { w.silent = true })
		time.Sleep(maxAge / 2)
		p.set(func(w *proxyWorld) { w.silent = false })
		a.wantKinds()

		p.set(func(w *proxyWorld) { w.silent = true })
		a.wantKinds(api.EventUnknown)
		a.wantTroubled("")

		p.set(func(w *proxyWorld) { w.silent = false })
		a.wantKinds(api.EventServiceDown)
		b.wantAnnounced("")
	})
}

func TestReplacedProxyIsNoRecovery(t *testing.T) {
	inOutage(t, func(_ *bed, a *agent, p *fakeProxy) {
		p.set(func(w *proxyWorld) { w.patience = 20 })
		p.replace()
		a.wantKinds()
		a.wantTroubled("default/shop is down: its backends in east are failing; its backends in west are failing")
	})
}

func TestOutageWithoutClientsBecomesUnknown(t *testing.T) {
	inOutage(t, func(b *bed, a *agent, p *fakeProxy) {
		p.set(func(w *proxyWorld) { w.idle = true })
		stopped := time.Now()
		time.Sleep(5 * time.Minute)
		a.wantKinds(api.EventUnknown)
		a.wantTroubled("")
		if at := a.NodeEvents(0).Events[1].At; at.Sub(stopped).Abs() > 2*proxyInterval {
			b.Errorf("the state is unknown from %v, but the requests ended at %v", at, stopped)
		}

		a.stop()
		a = b.start("node1")
		a.read = 2
		a.wantKinds()

		p.set(func(w *proxyWorld) { *w = proxyWorld{} })
		a.want("default/shop is served by east, west again")
	})
}

func TestRestartedAgentWaitsForItsProxy(t *testing.T) {
	inOutage(t, func(b *bed, a *agent, p *fakeProxy) {
		began := a.Services()[0].At
		a.stop()

		p.set(func(w *proxyWorld) { w.silent = true })
		a = b.start("node1")
		a.read = 1
		time.Sleep(maxAge / 2)
		a.wantTroubled("") // What the previous agent knew may be hours old.

		p.set(func(w *proxyWorld) { w.silent = false })
		a.wantKinds()
		if troubled := a.Services(); len(troubled) != 1 || !troubled[0].At.Equal(began) {
			b.Errorf("after a restart, status has %+v, want the outage of %v", troubled, began)
		}
	})
}
