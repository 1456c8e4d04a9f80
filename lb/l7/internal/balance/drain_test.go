package balance

import (
	"maps"
	"testing"

	"causeway/lb"
	"causeway/lb/l7/state"
)

func TestDrainedClusterServesOnlyIfNoOtherIsHealthy(t *testing.T) {
	b := newBench(func(o *lb.L7Options) { o.Affinity = lb.AffinityRemote }).fill(1, "east", "west", "north")
	west := target("west", 1)
	west.Drained = true
	west.Quarantined = true
	b.Apply([]state.Update{{Target: west}})
	if by, _ := b.picks(t, 100); !maps.Equal(by, map[string]int{"north": 100}) {
		t.Errorf("with west drained: %v", by)
	}
	for _, e := range b.port().Endpoints() {
		e.SetHealthy(e.Target().Drained, "503")
	}
	if by, _ := b.picks(t, 100); !maps.Equal(by, map[string]int{"west": 100}) {
		t.Errorf("with all others unhealthy: %v", by)
	}
}
