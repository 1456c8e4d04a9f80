package relay

import (
	"testing"
	"time"
)

func FuzzReaches(f *testing.F) {
	f.Add(appendReach(nil, 2, reach{class: classUDP, rtt: time.Second, udp: quality{udpPoliced, 9}}))
	f.Add(appendReach(nil, 3, reach{class: classDown, why: detourDenied}))
	f.Fuzz(func(t *testing.T, payload []byte) {
		for peer, r := range parseReaches(payload) {
			if r == (reach{}) {
				continue
			}
			if r.class != classDown {
				r.why = 0 // It is only sent for a peer that is down.
			}
			if again := parseReaches(appendReach(nil, uint8(peer), r))[peer]; again != r {
				t.Errorf("%+v became %+v", r, again)
			}
		}
	})
}
