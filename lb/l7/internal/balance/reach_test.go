package balance

import (
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"causeway/lb"
)

const friend, stranger = 1, 2

func connect(e *Endpoint, identity uint32, times int, result error) {
	for range times {
		e.Begin()
		outcome := Success
		if _, err := e.ConnectAs(identity, func() (net.Conn, error) { return nil, result }); err != nil {
			outcome = OutcomeOf(err)
		}
		e.End(outcome)
	}
}

func (b *bench) backendsOf(identity uint32) int {
	seen := map[*Endpoint]bool{}
	for range 20 {
		e, _ := b.port().Pick(&Query{Identity: identity})
		seen[e] = true
	}
	return len(seen)
}

func TestConnectTimeoutsEjectPerIdentity(t *testing.T) {
	for name, test := range map[string]struct {
		before, after []uint32 // the identities that connect, and those that then time out
		friends       int
	}{
		"friend never connected": {nil, []uint32{stranger}, 2},
		"friend is idle":         {[]uint32{friend}, []uint32{stranger}, 2},
		"access was revoked":     {[]uint32{friend, stranger}, []uint32{stranger}, 2},
		"backend is down":        {[]uint32{friend, stranger}, []uint32{stranger, friend}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBench(nil).fill(2, "east")
			e := b.port().Endpoints()[0]
			for _, identity := range test.before {
				connect(e, identity, 1, nil)
			}
			for _, identity := range test.after {
				connect(e, identity, 8, os.ErrDeadlineExceeded)
			}
			if f, s := b.backendsOf(friend), b.backendsOf(stranger); f != test.friends || s != 1 ||
				e.Health().Ejected != (f == 1) {
				t.Errorf("friend uses %d backends, stranger %d; %+v", f, s, e.Health())
			}
			b.pass(b.options.EjectFor)
			if b.backendsOf(stranger) != 2 {
				t.Error("the ejection does not end")
			}
		})
	}
}

func TestLongEjectionIsHonored(t *testing.T) {
	b := newBench(func(o *lb.L7Options) { o.EjectFor = time.Hour }).fill(2, "east")
	connect(b.port().Endpoints()[0], friend, 5, net.ErrClosed)
	b.pass(59 * time.Minute)
	if b.backendsOf(friend) != 1 {
		t.Error("the ejection ended early")
	}
}

func TestNoHealthyBackendKeepsWeightsAndAvoidsDeadNodes(t *testing.T) {
	b := newBench(func(o *lb.L7Options) {
		o.Weights = []lb.ClusterWeight{{Cluster: "east", Weight: 90}, {Cluster: "west", Weight: 10}}
	}).fill(1, "east", "west")
	for _, e := range b.port().Endpoints() {
		if problems := b.Problems(); problems != nil {
			t.Error(problems)
		}
		e.SetHealthy(false, "status 503")
	}
	if by, _ := b.picks(t, 1000); !within(by["east"], 900, 1, 1000) {
		t.Error(by)
	}
	if problems := b.Problems().Messages(); len(problems) != 1 || !strings.Contains(problems[0], "status 503") {
		t.Error(problems)
	}
	b.quarantine("west", 1, 1)
	if by, _ := b.picks(t, 1000); by["west"] != 0 {
		t.Error(by)
	}
	if e, err := b.port().Pick(&Query{Tried: b.port().Endpoints()[:1]}); err == nil {
		t.Errorf("a retry goes to %s", e.Address())
	}
}
