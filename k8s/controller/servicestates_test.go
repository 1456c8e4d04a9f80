package controller

import (
	"fmt"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/clustermesh/servicestate"
	"causeway/internal/dev/testenv/bubble"
	"causeway/k8s/objects"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/routing"
)

func TestServiceConditionsFollowTheAgents(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		service := &corev1.Service{
			Namespace: "shop", Name: "cart", Annotations: map[string]string{lb.AnnotationGlobal: "true"},
			Spec: corev1.ServiceSpec{ClusterIPs: []string{"10.96.0.9"}, Ports: []corev1.ServicePort{{Port: 80, Protocol: corev1.ProtocolTCP}}},
		}
		states := newServiceStates(func(routing.ID) objects.Object { return service }, func() {})
		store := func(kind kvstore.EventKind, key, value string) {
			states.apply(kvstore.Batch{Events: []kvstore.Event{{Kind: kind, Entry: kvstore.Entry{Key: key, Value: []byte(value)}}}})
		}
		changed := map[routing.ID]objects.Object{objects.IDOf(service): service}
		want := func(when, want string) {
			t.Helper()
			for s, conditions := range states.derive(nil) {
				s.Status.Conditions = conditions
				states.derive(changed)
			}

			got := ""
			if c := service.Status.Conditions; len(c) > 0 {
				got = fmt.Sprintf("available=%s degraded=%s %s: %s", c[0].Status, c[1].Status, c[0].Reason, c[0].Message)
			}
			if got != want {
				t.Fatalf("%s: got %q, want %q", when, got, want)
			}
		}
		const (
			record = servicestate.RecordsPrefix + "shop/cart"
			served = "available=True degraded=False Served: Served by east, west"
			lost   = `"lost":[{"cluster":"west","why":"unreachable"}]`
		)

		store(kvstore.EventPut, record, `{"kind":"served","to":["east","west"]}`)
		want("with a record that nobody vouches for", "")
		store(kvstore.EventPut, servicestate.PublisherKey, "{}")
		want("with an agent", served)

		store(kvstore.EventDelete, servicestate.PublisherKey, "")
		time.Sleep(stateGrace / 2)
		want("during an election", served)
		time.Sleep(stateGrace / 2)
		want("without an agent", "available=Unknown degraded=Unknown NoReport: No agent reports the state of global Services")
		store(kvstore.EventPut, servicestate.PublisherKey, "{}")
		want("after its return", served)

		store(kvstore.EventPut, record, `{"kind":"failed-over","to":["east"],`+lost+`}`)
		want("in a failover", "available=True degraded=True FailedOver: Served by east; west is unreachable")
		store(kvstore.EventPut, record, `{"kind":"down",`+lost+`}`)
		want("in an outage", "available=False degraded=True NoHealthyBackend: No cluster serves it; west is unreachable")
		store(kvstore.EventDelete, record, "")
		want("in a local namespace", "")

		store(kvstore.EventPut, record, `{"kind":"served","to":["east","west"]}`)
		want("when it is global again", served)
		service.Annotations = nil
		store(kvstore.EventPut, record, `{"kind":"down"}`)
		want("without the annotation, whatever a node says", "")
	})
}
