package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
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
	s.waitPrinted("west/node1", "the settings of rateLimits in west admit requests that east may reject", "status", "--verbose")

	s.limit("west", 50)
	s.awaitWest("with a lower limit", "secret", "200")

	s.limit("east", 20)
	s.awaitWest("after east has lowered its own", "secret", "503")
	s.declare(shop, "east")
	s.waitPrinted("west/node1", "the settings of rateLimits in west", "status", "--verbose")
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

// The proxies of 0.6.0 do not mark their connections, and must reach the guarded pods nevertheless:
// a peer's, another node's, and those that a new agent finds on its own node.
func TestAuthenticatedRequestsSurviveAnUpgrade(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	t.Parallel()
	old, now := releasedBed(t, "--nodes", "2")
	service := filepath.Join(t.TempDir(), "shop.yaml")
	password := filepath.Join(t.TempDir(), "password.yaml")
	bedtest.WriteFile(t, service, releasedService)
	bedtest.WriteFile(t, password, joinManifests(passwordFor("shop")))

	clients := []string{"east/node1", "east/node2", "west/node1"}
	podOn := func(node, app string) string { return app + "-" + strings.ReplaceAll(node, "/", "-") }
	for _, node := range clients {
		for _, app := range []string{"shop", "client"} {
			old.run("testbed", "pod", "run", node, podOn(node, app), "--labels", "app="+app, "--ready-port", "8080", "--",
				"clustermesh", "testbed", "serve", "--name", node)
		}
	}
	var address string
	for _, node := range []string{"east/node1", "west/node1"} {
		said := strings.Fields(old.run("service", "apply", "--node", node, "-f", service))
		address = said[len(said)-1]
		old.run("gateway", "apply", "--node", node, "-f", password)
	}

	ask := func(node, url string) error {
		cluster, _, _ := strings.Cut(node, "/")
		_, err := old.try("testbed", "exec", "--dir", old.dir, cluster+"/pod:"+podOn(node, "client"), "--",
			"clustermesh", "testbed", "load", "--url", url, "--rate", "50", "--duration", "2s")
		return err
	}
	withPassword := "http://ann:secret@" + address + "/"
	for _, node := range clients {
		testenv.Eventually(t, "the password holds on "+node, func() bool {
			return ask(node, "http://"+address+"/") != nil && ask(node, withPassword) == nil
		})
	}

	var over atomic.Bool
	var load errgroup.Group
	for _, node := range clients {
		load.Go(func() (err error) {
			for !over.Load() && t.Context().Err() == nil {
				err = errors.Join(err, ask(node, withPassword))
			}
			return err
		})
	}

	old.install(now.path)
	for _, node := range []string{"east/node1", "east/node2", "east/node1"} {
		old.restart("agent", node)
		now.run("status", "--wait", "1m", "--node", node)
	}
	testenv.Eventually(t, "the pods are guarded", func() bool {
		out, _ := now.try("policy", "explain", podOn("east/node1", "client"), podOn("east/node2", "shop")+":8080",
			"--node", "east/node1", "--dir", now.dir)
		return strings.Contains(out, "directClients")
	})
	if err := ask("west/node1", withPassword); err != nil {
		t.Error(err)
	}

	over.Store(true)
	if err := load.Wait(); err != nil {
		t.Error(err)
	}
}
