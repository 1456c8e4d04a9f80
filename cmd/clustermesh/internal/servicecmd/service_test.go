package servicecmd

import (
	"testing"

	"causeway/agent/api"
	"causeway/lb"
)

func TestWorstStatusOfAFrontend(t *testing.T) {
	done, failed := api.RowStatus{Kind: "done"}, api.RowStatus{Kind: "error", Error: "map full"}
	port := lb.PortKey{Port: "80"}
	backend := func(s api.RowStatus) api.Backend {
		return api.Backend{Target: lb.Target{TargetKey: lb.TargetKey{Port: port}}, Status: s}
	}
	f := api.Frontend{Frontend: lb.Frontend{ServicePort: port}, Status: done}
	if got := worstStatus(f, []api.Backend{backend(done), backend(failed), backend(done)}); got != failed {
		t.Errorf("got %+v", got)
	}
	if got := worstStatus(f, nil); got != done {
		t.Errorf("got %+v", got)
	}
}
