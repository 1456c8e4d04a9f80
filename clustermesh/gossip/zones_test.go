package gossip

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"causeway/identity"
)

// There are three speakers in as many zones as possible. If some nodes
// have no zone and know of none, there are three too.
func TestSpreadSpeakers(t *testing.T) {
	chance := rand.New(rand.NewPCG(1, 2))
	for trial := range 1000 {
		var live []identity.NodeName
		zones := map[identity.NodeName]string{}
		distinct := map[string]bool{}
		mixed := trial%2 == 0
		for i := range 1 + chance.IntN(12) {
			name := identity.NodeName{Cluster: "east", Node: fmt.Sprint(trial, "-", i)}
			live = append(live, name)
			if !mixed || chance.IntN(2) == 0 {
				zones[name] = fmt.Sprint(chance.IntN(4))
				distinct[zones[name]] = true
			}
		}
		chosen := spreadSpeakers(live, func(n identity.NodeName) string { return zones[n] })
		speakers := 0
		used := map[string]bool{}
		for _, name := range live {
			view := chosen
			if zones[name] == "" {
				view = speakersOf(live)
			}
			if slices.Contains(view, name) {
				speakers++
				used[zones[name]] = true
			}
		}
		if speakers != min(Speakers, len(live)) || (!mixed && len(used) != min(Speakers, len(distinct))) ||
			!slices.Contains(chosen, speakersOf(live)[0]) {
			t.Fatalf("%d speakers, %v, among %v in %v", speakers, chosen, live, zones)
		}
	}
}

// The nodes learn each other's zones, so that no zone has two votes.
func TestSpeakersMoveToOtherZones(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		m := meshOf(t, "east/n1", "east/n2", "east/n3", "east/n4", "east/n5", "west/n1")
		m.start()
		var before []string
		m.eventually("three speakers", func() string {
			before = m.nodes["west/n1"].Overview().Speakers["east"]
			return difference(len(before), Speakers)
		})
		zones := map[string]string{}
		for _, n := range m.nodes {
			if n.row.Cluster != "east" {
				continue
			}
			zones[n.row.Name] = n.row.Name
			if slices.Contains(before, n.row.Name) {
				zones[n.row.Name] = "crowded"
			}
			n.SetZone(zones[n.row.Name])
		}
		m.eventually("one speaker per zone", func() string {
			speakers := m.nodes["west/n1"].Overview().Speakers["east"]
			used := map[string]bool{}
			for _, name := range speakers {
				used[zones[name]] = true
			}
			return difference([2]int{len(speakers), len(used)}, [2]int{Speakers, Speakers})
		})
	})
}
