package xds

import (
	"testing"
	"time"

	cluster "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"

	"causeway/lb"
)

func TestTimeoutsFollowLargeChangesOfTheRTT(t *testing.T) {
	const ms = time.Millisecond
	o := lb.DefaultL7Options()
	o.Health = lb.HealthCheck{Kind: lb.HealthTCP, Interval: 2 * time.Second, Timeout: time.Second}
	distances := Distances{}
	for _, step := range []struct {
		backends             string
		rtt, connect, health time.Duration
	}{
		{"east west", 20 * ms, 2000 * ms, 1000 * ms},
		{"east west", 790 * ms, 4400 * ms, 5800 * ms},
		{"east west", 950 * ms, 4400 * ms, 5800 * ms}, // Jitter must not drain Envoy's connections.
		{"east north", 800 * ms, 2000 * ms, 1000 * ms},
		{"east west", 5 * ms, 2000 * ms, 1000 * ms},
	} {
		distances.Update(map[string]time.Duration{"west": step.rtt})
		rows := rowsOf(o, step.backends)
		rows.Distances = distances
		c := Resources(rows)[resource.ClusterType][shopPort.String()].(*cluster.Cluster)
		connect := c.GetConnectTimeout().AsDuration()
		health := c.GetHealthChecks()[0].GetTimeout().AsDuration()
		if connect != step.connect || health != step.health {
			t.Errorf("%+v: the timeouts are %s and %s", step, connect, health)
		}
	}
}
