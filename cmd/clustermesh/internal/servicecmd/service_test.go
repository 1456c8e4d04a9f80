package servicecmd

import (
	"testing"

	"causeway/lb"
	"causeway/observe/api"
)

func TestWorstStatusOfAFrontend(t *testing.T) {
	done := api.RowStatus{Kind: "done"}
	failed := api.RowStatus{Kind: "error", Error: "map full"}
	port := lb.PortKey{Port: "80"}
	backend := func(s api.RowStatus) api.Backend {
		return api.Backend{Port: port, Status: s}
	}
	f := api.Frontend{ServicePort: port, Status: done}
	if got := worstStatus(f, []api.Backend{backend(done), backend(failed), backend(done)}); got != failed {
		t.Errorf("got %+v", got)
	}
	if got := worstStatus(f, nil); got != done {
		t.Errorf("got %+v", got)
	}
}

func TestListShowsTheAlgorithmInEffect(t *testing.T) {
	hashed := lb.Frontend{Affinity: lb.AffinityNone, Maglev: true}
	proxied := hashed
	proxied.L7 = true

	for want, f := range map[string]api.Frontend{
		"none (maglev)":                     {Frontend: hashed},
		"none (random: no room for maglev)": {Frontend: hashed, MaglevFull: true},
		"none":                              {Frontend: proxied},
	} {
		if got, _ := balancing(api.Service{}, f); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
