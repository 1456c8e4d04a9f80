package e2e

import (
	"fmt"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// limitedShop has the Service shop in two clusters, with its backend in east.
type limitedShop struct {
	*mesh
	westIP string
}

func newLimitedShop(t *testing.T) *limitedShop {
	testenv.Tools(t, "curl")
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 1})}
	m.server("east", "node1", "shop")
	return &limitedShop{m, m.declare(shop, "east", "west")[0]}
}

// limit gives shop a password and a rate limit in a cluster.
func (s *limitedShop) limit(cluster string, requests int) {
	s.Helper()
	manifests := passwordFor("shop")
	manifests[1] = fmt.Sprintf(`{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: shop},
  spec: {targetRefs: [{kind: Service, name: shop, sectionName: http}],
    rateLimits: [{requests: %d}], basicAuth: {secretRef: {name: users}}}}`, requests)

	client := s.bed.Client(cluster, "node1")
	defer client.Close()
	if _, err := client.ApplyGatewayObjects(s.Context(), []byte(joinManifests(manifests)), "default"); err != nil {
		s.Fatal(err)
	}
}

// awaitWest waits until a client in west with this password gets a status.
func (s *limitedShop) awaitWest(when, password, status string) {
	s.Helper()
	s.eventually(when, func() string {
		out, _ := run(s.T, s.bed, "west/node1", "curl", "-s", "-m5", "-o/dev/null", "-w%{http_code}", "-uann:"+password, "http://"+s.westIP)
		if out != status {
			return fmt.Sprintf("got %q, want %s", out, status)
		}
		return ""
	})
}

func TestPeersWeakerSettingsAreRejected(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	parallel(t)
	s := newLimitedShop(t)

	s.limit("west", 100)
	s.limit("east", 100)
	s.awaitWest("with a wrong password", "wrong", "401")
	s.awaitWest("with the same limit", "secret", "200")

	s.limit("west", 1000)
	s.awaitWest("with a higher limit", "secret", "503")
	s.waitPrinted("west/node1", "the settings of rateLimits in west admit requests that east may reject", "status")

	s.limit("west", 50)
	s.awaitWest("with a lower limit", "secret", "200")

	s.limit("east", 20)
	s.awaitWest("after east has lowered its own", "secret", "503")
	s.declare(shop, "east")
	s.waitPrinted("west/node1", "the settings of rateLimits in west", "status")
}

// Each release must read the settings that the other one publishes.
func TestWeakerSettingsAreRejectedAcrossReleases(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	parallel(t)
	for _, previous := range []string{"west", "east"} {
		t.Run(previous, func(t *testing.T) {
			s := newLimitedShop(t)
			s.startPrevious(previous, "node1")

			s.limit("west", 100)
			s.limit("east", 100)
			s.awaitWest("with a wrong password", "wrong", "401")
			s.awaitWest("with the same limit", "secret", "200")

			s.limit("west", 1000)
			s.awaitWest("with a higher limit", "secret", "503")

			s.limit("west", 50)
			s.awaitWest("with a lower limit", "secret", "200")
		})
	}
}
