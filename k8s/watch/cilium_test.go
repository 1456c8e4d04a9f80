package watch

import (
	"testing"

	"causeway/lb"
)

func TestCiliumSeesOnlyLocalEndpoints(t *testing.T) {
	name := lb.Name{Namespace: "web", Name: "derived"}
	slices := mirrorSlices(mirrorOwner{name: name, imported: "shop"}, []mirrorEndpoint{
		{Backend: inWest(name, "10.2.0.5", "a")}, {Backend: inWest(name, "10.1.0.5", "b"), local: true},
	})
	before := map[string]uint64{}
	for key, s := range slices {
		before[key] = hashOf(s)
	}
	hideFromCilium(slices)
	for key, s := range slices {
		address := s.Endpoints[0].Addresses[0]
		hidden := s.Labels[labelServiceProxy] != ""
		rewritten := hashOf(s) != before[key]
		if remote := address == "10.2.0.5"; hidden != remote || rewritten != remote {
			t.Errorf("the slice of %s: hidden %t, rewritten %t", address, hidden, rewritten)
		}
	}
}
