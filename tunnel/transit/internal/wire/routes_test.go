package wire

import (
	"slices"
	"testing"
)

func TestRoutes(t *testing.T) {
	queries := []RouteQuery{{Cluster: IDOf("west"), Busy: true}, {Cluster: IDOf("north")}}
	routes := slices.Repeat([]Route{{Cluster: IDOf("west"), ID: 7, State: RouteUDP, RTT: 2500}}, MaxRoutes)
	asked := EncodeQueries(queries)
	answered := EncodeRoutes(routes)
	if !slices.Equal(DecodeQueries(asked), queries) || !slices.Equal(DecodeRoutes(answered), routes) {
		t.Error("decoding does not reverse encoding")
	}
	if len(DecodeRoutes(asked))+len(DecodeQueries(answered))+len(DecodeRoutes(nil)) > 0 {
		t.Error("a payload was taken for the other kind")
	}
	if size := HeaderSize + len(answered); size > 1200 {
		t.Errorf("a response of %d bytes may not fit the path MTU", size)
	}
	if got := len(DecodeRoutes(EncodeRoutes(slices.Concat(routes, routes)))); got != MaxRoutes {
		t.Errorf("%d routes were decoded", got)
	}
	if got := DecodeQueries(asked[:len(asked)-1]); !slices.Equal(got, queries[:1]) {
		t.Errorf("a truncated payload has %v", got)
	}
}
