package e2e

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sync/semaphore"
	"sigs.k8s.io/yaml"

	"causeway/internal/atomicfile"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
	"causeway/testbed/internal/host"
)

// kubernetesCapacity is how many control planes and nodes the tests' own
// test-beds may run at a time. More would starve the API servers of CPU.
var (
	kubernetesCapacity = int64(6 * runtime.NumCPU())
	kubernetesInUse    = semaphore.NewWeighted(kubernetesCapacity)
)

// reserveKubernetes waits until the machine has capacity for a Kubernetes
// test-bed, and holds it until the test ends. Call it once per test.
func reserveKubernetes(t *testing.T, clusters, nodes int) {
	t.Helper()
	size := min(int64(clusters*(1+nodes)), kubernetesCapacity)
	began := time.Now()
	if err := kubernetesInUse.Acquire(t.Context(), size); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { kubernetesInUse.Release(size) })
	t.Logf("waited %.0f s for other Kubernetes test-beds", time.Since(began).Seconds())
}

// bareBed starts two Kubernetes clusters without Causeway. They have the same
// CIDRs, as clusters with default settings do.
func bareBed(t *testing.T, nodes int, network testbed.Network) *kube {
	t.Helper()
	return ownKubernetes(t, testbed.Options{Nodes: nodes, Bare: true, SameRanges: true, Network: network})
}

// ownKubernetes starts a Kubernetes test-bed for one test.
func ownKubernetes(t *testing.T, o testbed.Options) *kube {
	t.Helper()
	o.Kubernetes = true
	o.Ephemeral = true
	b := startBed(t, o)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		s, err := b.State()
		if err == nil {
			err = host.KillCgroup(ctx, s.CgroupRoot) // faster than a graceful shutdown
		}
		if err := errors.Join(err, b.Down(ctx)); err != nil {
			t.Error(err)
		}
	})
	bedtest.KeepLogs(t, b.Dir())
	return &kube{T: t, bed: b}
}

// subtest runs one of several tests that share the test-bed in sequence.
func (k *kube) subtest(name string, run func(*testing.T, *kube)) {
	k.Run(name, func(t *testing.T) { run(t, &kube{T: t, bed: k.bed}) })
}

// addImages puts entries at the top of the image table, for containers that start
// later.
func (k *kube) addImages(images ...map[string]any) {
	k.Helper()
	file := filepath.Join(k.bed.BinDir(), "images.yaml")
	table, err := yaml.Marshal(images)
	others, readErr := os.ReadFile(file)
	if err = errors.Join(err, readErr); err == nil {
		err = atomicfile.Write(file, append(table, others...), 0o600)
	}
	if err != nil {
		k.Fatal(err)
	}
}

// vpcPodCIDRFlags returns the install flags that give pods in a VPC real IPs in
// the mesh. Other networks need none.
func (k *kube) vpcPodCIDRFlags(cluster string, network testbed.Network) (flags []string) {
	k.Helper()
	if network != testbed.NetworkAWS && network != testbed.NetworkAzure {
		return nil
	}
	c, err := clusterOf(mustState(k.T, k.bed), cluster)
	if err != nil {
		k.Fatal(err)
	}
	for _, cidr := range c.PodCIDRs() {
		flags = append(flags, "--pod-cidr", cidr.String())
	}
	return flags
}
