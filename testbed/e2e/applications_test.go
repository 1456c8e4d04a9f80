package e2e

import (
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// application has the checks of one example, by phase.
type application struct {
	name   string
	phases appPhases
}

type appPhases map[string]func(appsBed)

// TestKubernetesApplications types the commands of the pages about examples/. The
// applications share a test-bed and its faults.
func TestKubernetesApplications(t *testing.T) {
	testenv.Release(t, testenv.Applications)
	testenv.Measures(t)
	testenv.Bed(t)
	for _, network := range []testbed.Network{testbed.NetworkCalico, testbed.NetworkAWS} {
		t.Run(string(network), func(t *testing.T) {
			parallel(t)
			testApplications(newAppsBed(t, network))
		})
	}
}

func testApplications(a appsBed) {
	working := []application{redisExample(), etcdExample(), postgresExample(), traefikExample()}
	phase := func(name string) {
		working = slices.DeleteFunc(working, func(app application) bool {
			check := app.phases[name]
			return check != nil && !a.part(app.name+" "+name, check)
		})
	}
	a.noError(a.follow(statefulTask, "create namespace"))
	phase("is deployed")
	a.part("connectivity test", func(a appsBed) {
		out := a.must("connectivity", "test", "--context", "east", "--context", "west")
		if strings.Count(out, "by pod IP") != 2 {
			a.Error("it did not dial pod IPs in both directions")
		}
	})
	phase("works")

	a.noError(a.bed.Partition(a.Context(), testbed.Partition{A: "east", B: "west", Loss: 100}))
	phase("in a partition")
	a.noError(a.bed.Heal(a.Context(), "east", "west"))
	phase("recovers")

	deletePods(a.kube, "west", "data", "redis-0", "etcd-0", "postgres-0")
	phase("with a new pod")
	if !a.Failed() { // Otherwise keep the pods' logs.
		a.noError(a.follow(statefulTask, "delete namespace"))
	}
	phase("with a dead cluster")
}
