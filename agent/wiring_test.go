package agent

import (
	"log/slog"
	"reflect"
	"slices"
	"testing"
	"time"

	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
)

func wiredParts(t *testing.T) []part {
	return wire(Config{Socket: "agent.sock"}, slog.New(slog.DiscardHandler), wallclock.Clock{Offset: time.Minute}, tabletest.New(t))
}

// A dependency that wire omits would otherwise show only as a nil dereference in
// the code path that uses it.
func TestPartsHaveTheirDependencies(t *testing.T) {
	shared := []reflect.Type{
		reflect.TypeFor[Config](), reflect.TypeFor[*slog.Logger](), reflect.TypeFor[wallclock.Clock](),
		reflect.TypeFor[*table.Tables](), reflect.TypeFor[*table.Refusals](), reflect.TypeFor[*clustermesh.Roster](),
	}
	parts := wiredParts(t)
	for i, p := range parts {
		for field, value := range reflect.ValueOf(p).Elem().Fields() {
			isPart := field.Type.Implements(reflect.TypeFor[part]())
			if !isPart && !slices.Contains(shared, field.Type) {
				continue
			}
			if value.IsZero() {
				t.Errorf("%T.%s is not set", p, field.Name)
				continue
			}
			if !isPart {
				continue
			}
			at := slices.IndexFunc(parts, func(other part) bool { return reflect.ValueOf(other).Equal(value) })
			if at < 0 {
				t.Errorf("%T.%s is not in the list of parts", p, field.Name)
			} else if at >= i {
				t.Errorf("%T.%s has not started when the part does", p, field.Name)
			}
		}
	}
}

// TestStartOrder lists the orders that the parts' dependencies do not imply.
func TestStartOrder(t *testing.T) {
	var names []string
	for _, p := range wiredParts(t) {
		names = append(names, reflect.TypeOf(p).Elem().Name())
	}
	for _, order := range []struct{ first, then, why string }{
		{"tables", "socket", "the database stops last"},
		{"socket", "cilium", "a second agent must fail before it removes devices"},
		{"vxlanPort", "datapath", "the primary CNI plugin keeps its port"},
		{"vxlanPort", "boot", "a node that cannot run the agent keeps its CNI chain"},
		{"boot", "credentials", "etcd's volume may need a pod"},
		{"credentials", "etcd", "it writes the certificate that the etcd client reads"},
		{"renewal", "clusterID", "etcd may reject the current credential"},
		{"transit", "datapath", "transit links come up while the programs load"},
		{"wireGuard", "datapath", "userspace WireGuard starts while the programs load"},
		{"bigTCP", "gatewayPath", "the upkeep runs its checks in the order in which they were added"},
		{"xdsListener", "boot", "a port conflict must stop the agent before it changes the node"},
		{"policies", "pods", "a pod is admitted only once its policies apply"},
		{"outages", "peers", "it sets a callback of the probes, which the peers use at once"},
		{"node", "handshakes", "it publishes new WireGuard keys"},
		{"handshakes", "peers", "other nodes learn of this run as early as possible"},
		{"peers", "reconcilers", "the first prune removes the state of clusters that are no longer peers"},
	} {
		first := slices.Index(names, order.first+"Part")
		then := slices.Index(names, order.then+"Part")
		if first < 0 || then < first {
			t.Errorf("%s must start before %s: %s", order.first, order.then, order.why)
		}
	}
}
