package moves

import (
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/version"
)

// vouching records what the datapath was told last.
type vouching struct {
	Datapath
	lasts time.Duration
}

const forever = time.Duration(1<<63 - 1)

func (v *vouching) Vouch(d time.Duration) error {
	v.lasts = d
	return nil
}

func (v *vouching) EndConfirmations() error { return v.Vouch(forever) }

func TestAgentVouchesOnlyInFullContact(t *testing.T) {
	told := &vouching{lasts: forever}
	now := time.Now()
	usable := false
	connected := true
	m := &mover{
		Datapath: told, Node: identity.Node{Cluster: "east", Name: "self", Chained: true}, contact: newContact(),
		Synced:    func(identity.ClusterID) bool { return usable },
		Usable:    func(identity.ClusterID) bool { return usable },
		Connected: func() bool { return connected },
	}
	after := func(d time.Duration, what string, want time.Duration) {
		t.Helper()
		for end := now.Add(d); now.Before(end); {
			now = now.Add(interval)
			if err := m.vouch(now); err != nil {
				t.Fatal(err)
			}
		}
		if told.lasts != want {
			t.Errorf("%s: the entries count for %v, want %v", what, told.lasts, want)
		}
	}
	recovers := func(what string) {
		t.Helper()
		after(catchUp-time.Second, "soon after "+what, 0)
		after(2*time.Second, "long after "+what, vouchFor)
	}
	report := func(cluster string, state identity.LivenessState) {
		m.onLiveness(identity.Liveness{Cluster: cluster, Node: "other", State: state}, false)
	}

	after(time.Minute, "before an upgraded agent knows the other nodes", forever)
	usable = true
	recovers("the start")

	report("west", identity.NodeDead)
	after(interval, "with a peer's node dead", vouchFor)

	for _, state := range []identity.LivenessState{identity.NodeSuspect, identity.NodeAgentDown, identity.NodeDead} {
		report("east", state)
		after(time.Hour, "with a node that is "+string(state), 0)
		report("east", identity.NodeAlive)
		recovers("its return")
	}

	report("east", identity.NodeSuspect)
	report("east", identity.NodeAlive)
	recovers("a brief suspicion")

	connected = false
	after(interval, "without etcd", 0)
	connected = true
	recovers("etcd's return")

	now = now.Add(5 * time.Second)
	recovers("a suspension")

	old := identity.Node{Cluster: "east", Name: "other", Release: version.Previous}
	m.onNode(old, false)
	connected = false
	after(interval, "beside a node that confirms nothing", forever)
	old.Release = version.Number
	m.onNode(old, false)
	after(interval, "after its upgrade", 0)

	m.onNode(identity.Node{Cluster: "east", Name: "self", Release: version.Number, Uninstalled: true}, false)
	after(interval, "during an uninstall", forever)
}
