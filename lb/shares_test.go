package lb

import (
	"math"
	"net/netip"
	"testing"
)

// shareOf returns a share whose targets are 10.id.0.0 and up.
func shareOf(id byte, weight int32, targets int) Share {
	s := Share{Weight: weight}
	for i := range targets {
		s.Targets = append(s.Targets, Target{
			Address: netip.AddrFrom4([4]byte{10, id, byte(i >> 8), byte(i)}), Number: 53})
	}
	return s
}

// fractions returns the active slots' distribution by share ID. 0 is rejected.
func fractions(shares ...Share) map[byte]float64 {
	slots := map[byte]float64{}
	total := 0.0
	for _, t := range WeightedTargets(PortKey{Family: IPv4}, shares) {
		if !t.Quarantined {
			slots[t.Address.As16()[13]] += float64(t.Copies)
			total += float64(t.Copies)
		}
	}
	for id := range slots {
		slots[id] /= total
	}
	return slots
}

func TestWeightedTargets(t *testing.T) {
	down := shareOf(2, 1, 2)
	down.Targets[0].Quarantined = true
	down.Targets[1].Quarantined = true
	mixed := Share{
		Weight: 1, Affinity: AffinityLocal, Targets: append(shareOf(1, 0, 1).Targets, shareOf(2, 0, 1).Targets...),
	}
	mixed.Targets[0].Cluster = "east"
	mixed.Targets[0].Local = true
	failedOver := Share{Weight: 1, Affinity: AffinityLocal, Targets: []Target{mixed.Targets[0], mixed.Targets[1]}}
	failedOver.Targets[0].Quarantined = true
	for name, c := range map[string]struct {
		shares []Share
		want   map[byte]float64
	}{
		"weights":               {[]Share{shareOf(1, 70, 1), shareOf(2, 30, 3), shareOf(3, 0, 1)}, map[byte]float64{1: .7, 2: .3}},
		"sizes do not count":    {[]Share{shareOf(1, 1, 1000), shareOf(2, 1, 1)}, map[byte]float64{1: .5, 2: .5}},
		"largest weights":       {[]Share{shareOf(1, math.MaxInt32, 1), shareOf(2, math.MaxInt32, 1)}, map[byte]float64{1: .5, 2: .5}},
		"one backend twice":     {[]Share{shareOf(1, 1, 1), shareOf(1, 1, 1), shareOf(2, 2, 1)}, map[byte]float64{1: .5, 2: .5}},
		"no targets":            {[]Share{shareOf(1, 20, 2), shareOf(2, 80, 0)}, map[byte]float64{1: .2, 0: .8}},
		"nothing to serve":      {[]Share{shareOf(1, 0, 2), shareOf(2, 1, 0)}, nil},
		"quarantine fails open": {[]Share{shareOf(1, 1, 1), down}, map[byte]float64{1: .5, 2: .5}},
		"affinity":              {[]Share{mixed}, map[byte]float64{1: 1}},
		"failover":              {[]Share{failedOver}, map[byte]float64{2: 1}},
	} {
		got := fractions(c.shares...)
		ok := len(got) == len(c.want)
		for id, want := range c.want {
			ok = ok && math.Abs(got[id]-want) < .005
		}
		if !ok {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
