package e2e

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// Four clusters form two meshes, in which the same IDs are used. The Peerings between
// the meshes are then applied in a random order, under traffic.
func TestKubernetesPeeringsMergeMeshes(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	clusters := []string{"east", "west", "north", "south"}
	dir := t.TempDir()
	k := ownKubernetes(t, testbed.Options{
		Clusters: clusters, Nodes: 1, Bare: true, SameRanges: true, Network: testbed.NetworkCNI,
	})
	var installs errgroup.Group
	installs.SetLimit(2)
	for _, name := range clusters {
		installs.Go(func() error {
			_, err := k.clustermesh("install", "--etcd-members", "1", "--context", name,
				"--cluster-id", fmt.Sprint(sameIDs[name]))
			return err
		})
	}
	if err := installs.Wait(); err != nil {
		t.Fatal(err)
	}
	// A peering is a cluster and the peer that its resource names.
	var within, across [][2]string
	for i, a := range clusters {
		for j, b := range clusters[:i] {
			k.must("connect", "--context", a, "--to", b, "--dry-run", "--output-dir", dir)
			if both := [][2]string{{a, b}, {b, a}}; i/2 == j/2 {
				within = append(within, both...)
			} else {
				across = append(across, both...)
			}
		}
	}
	converge := func(peerings [][2]string, each int) {
		t.Helper()
		rand.Shuffle(len(peerings), func(i, j int) { peerings[i], peerings[j] = peerings[j], peerings[i] })
		t.Logf("applying %v", peerings)
		for _, p := range peerings {
			k.kubectl("--context", p[0], "apply", "-f", filepath.Join(dir, p[0], "peering-"+p[1]+".yaml"))
		}
		for _, name := range clusters {
			k.within(5*time.Minute, name+"'s Peerings are ready", func() string {
				out := k.kubectl("--context", name, "get", "peerings", "-o", "wide", "--no-headers")
				if strings.Count(strings.Join(strings.Fields(out), " "), " True Connected ") != each {
					return out
				}
				return ""
			})
		}
	}
	converge(within, 1)

	const rate = 20
	m := k.mesh("merging", 1, podDrain) // in east and west
	for _, name := range clusters[2:] {
		m.apply(name, strings.NewReplacer("NAMESPACE", m.namespace, "REPLICAS", "1", "DRAIN", "1").Replace(kubeShop))
		m.in(name, "rollout", "status", "deployment/shop", inTime)
		m.in(name, "wait", "--for=condition=Ready", "pod/client", inTime)
	}
	m.waitAnswers("east", append(m.pods("east"), m.pods("west")...)...)
	m.waitAnswers("north", append(m.pods("north"), m.pods("south")...)...)
	stopEast := m.send("east", "http://shop/hostname", rate)
	stopNorth := m.send("north", "http://shop/hostname", rate)
	began := time.Now()

	converge(across, 3)
	var all []string
	for _, name := range clusters {
		all = append(all, m.pods(name)...)
	}
	for _, name := range clusters {
		m.waitAnswers(name, all...)
		k.eventually(name+" reports no problem", func() string {
			if _, err := k.clustermesh("status", "--context", name); err != nil {
				return err.Error()
			}
			return ""
		})
	}
	took := time.Since(began)
	k.wantAllAnswered("east", stopEast(), rate, took)
	k.wantAllAnswered("north", stopNorth(), rate, took)
}
