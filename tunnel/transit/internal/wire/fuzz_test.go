package wire

import (
	"slices"
	"testing"
)

func FuzzPayloads(f *testing.F) {
	f.Add(EncodeRoutes([]Route{{Cluster: 1, ID: 2, State: RouteUDP, RTT: 30}}))
	f.Add(EncodeQueries([]RouteQuery{{Cluster: 1, Busy: true}}))
	f.Add(Encode(PongBody{}))
	f.Add([]byte(testKey.Proof(Stamp{1})))
	f.Fuzz(func(t *testing.T, payload []byte) {
		routes := DecodeRoutes(payload)
		queries := DecodeQueries(payload)
		if len(routes)+len(queries) > MaxRoutes || !slices.Equal(DecodeRoutes(EncodeRoutes(routes)), routes) ||
			!slices.Equal(DecodeQueries(EncodeQueries(queries)), queries) {
			t.Errorf("too long, or no round trip: %v, %v", routes, queries)
		}
		pong, _ := Decode[PongBody](payload)
		if again, _ := Decode[PongBody](Encode(pong)); again != pong {
			t.Errorf("%+v became %+v", pong, again)
		}
		if stamp, ok := testKey.VerifyProof([]string{string(payload)}); ok && stamp != (Stamp{1}) {
			t.Errorf("accepted the altered proof %q", payload)
		}
	})
}
