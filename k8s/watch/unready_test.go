package watch

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/lb"
)

// replicaEndpoints has an endpoint for each letter of states: Ready, Unready or Terminating.
func replicaEndpoints(set int, prefix, states string) (all []discoveryv1.Endpoint) {
	for i, state := range states {
		all = append(all, discoveryv1.Endpoint{
			Addresses:  []string{fmt.Sprintf("10.1.%d.%d", set, i+1)},
			Conditions: discoveryv1.EndpointConditions{Ready: new(state == 'R'), Terminating: new(state == 'T')},
			TargetRef:  &corev1.ObjectReference{Kind: "Pod", Name: fmt.Sprintf("%.58sx%04d", prefix, i)},
		})
	}
	return all
}

func TestUnreadyPods(t *testing.T) {
	s, tables := benchSource(t)
	shop := lb.Name{Namespace: "default", Name: "shop"}
	names := []lb.Name{shop, lb.DerivedName(shop)}
	for _, name := range names {
		if err := s.serviceStore().Add(&corev1.Service{
			Namespace: name.Namespace, Name: name.Name, Annotations: map[string]string{
				lb.AnnotationGlobal: "true", lb.AnnotationImport: shop.Name,
			},
			Spec: corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone},
		}); err != nil {
			t.Fatal(err)
		}
	}
	const v1, v2 = "shop-5d4f8b7c96-", "shop-77b9cf6d4-"
	long := strings.Repeat("a", 48)
	for _, c := range []struct {
		name string
		sets [2][2]string
		want uint16
	}{
		{"an outage", [2][2]string{{v1, "RUUUU"}}, 4},
		{"one of two", [2][2]string{{v1, "RU"}}, 1},
		{"scaling down", [2][2]string{{v1, "RTTTT"}}, 0},
		{"a rollout of 1", [2][2]string{{v1, "R"}, {v2, "U"}}, 0},
		{"a rollout of 2", [2][2]string{{v1, "RT"}, {v2, "RU"}}, 0},
		{"a rollout of 3", [2][2]string{{v1, "RTT"}, {v2, "RRU"}}, 0},
		{"a rollout of 4 begins", [2][2]string{{v1, "RRRT"}, {v2, "UU"}}, 0},
		{"and ends, at 75%", [2][2]string{{v1, "RTT"}, {v2, "RRUU"}}, 1},
		{"a surge of 100%", [2][2]string{{v1, "RRRR"}, {v2, "UUUU"}}, 0},
		{"shortened names", [2][2]string{{long + v1, "RRRR"}, {long + v2, "UUUU"}}, 0},
		{"an outage in a rollout", [2][2]string{{v1, "RUUU"}, {v2, "UU"}}, 3},
		{"two Deployments", [2][2]string{{v1, "RRRR"}, {"canary-" + v2, "UU"}}, 2},
		{"a DaemonSet's rollout", [2][2]string{{"shop-", "RU"}}, 0},
		{"its outage, in two slices", [2][2]string{{"shop-", "RU"}, {"shop-", "U"}}, 2},
		{"no pods", [2][2]string{}, 0},
	} {
		for i, set := range c.sets {
			slice := newSlice(fmt.Sprint("shop-", i), shop.Name, replicaEndpoints(i, set[0], set[1])...)
			slice.Namespace = shop.Namespace
			if err := s.sliceStore().Update(onWire(t, slice)); err != nil {
				t.Fatal(err)
			}
		}
		for _, name := range names {
			if got := tables.ServicesNamed(tables.DB.ReadTxn(), name)[0].Exported().Unready; got != c.want {
				t.Errorf("%s: %s has %d unready pods, want %d", c.name, name, got, c.want)
			}
		}
	}
	if left := s.endpointSlices.replicas; len(left) > 0 {
		t.Errorf("counts remain: %v", left)
	}
}
