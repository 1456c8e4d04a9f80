package clustermesh

import (
	"testing"

	"causeway/internal/problem"
	"causeway/kvstore"
	"causeway/lb"
)

func TestLeaderProblemsKeepTheirServices(t *testing.T) {
	cart := lb.Name{Namespace: "shop", Name: "cart"}
	var current leadership
	current.setProblems(problem.List{
		problem.New(problem.Import, "reworded").About(problem.Service, cart),
		problem.New(problem.Import, "reworded too").About(problem.Service, lb.DerivedName(cart)),
		problem.New(problem.Import, "about no Service shop/other"),
	})
	previous := leadership{Problems: []string{
		"the EndpointSlices of Service shop/cart are not up to date: denied",
		"ServiceImport shop/cart is not up to date: denied",
		"and 3 more",
	}}

	for _, written := range []leadership{current, previous} {
		read := decodeLeadership(kvstore.Entry{Value: written.encode()})
		got := read.problems()
		if len(got) != 3 || got[0].Subject.Name != cart.String() ||
			got[1].Subject.Name != lb.DerivedName(cart).String() || got[2].Subject.Name != "" {
			t.Errorf("%q became %#v", written.Problems, got)
		}
	}
}
