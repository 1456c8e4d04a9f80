package watch

import (
	"strings"
	"testing"

	"causeway/lb"
)

func TestReplicaKeepsItsName(t *testing.T) {
	var taken map[string]bool
	for _, step := range []struct{ what, own, others, want string }{
		{"both have db-0", "db-0", "db-0 db-1", ",db-1"},
		{"ours is restarted", "", "db-0 db-1", ",db-1"},
		{"neither has it", "", "db-1", "db-1"},
		{"it has moved there", "", "db-0 db-1", "db-0,db-1"},
	} {
		var endpoints []mirrorEndpoint
		for name := range strings.FieldsSeq(step.others) {
			endpoints = append(endpoints, mirrorEndpoint{Hostname: name})
		}
		taken = withoutOwnNames(endpoints, []lb.Backend{{Hostname: step.own}}, taken)
		var got []string
		for _, e := range endpoints {
			got = append(got, e.Hostname)
		}
		if strings.Join(got, ",") != step.want {
			t.Errorf("%s: the others are called %q, want %s", step.what, got, step.want)
		}
	}
}
