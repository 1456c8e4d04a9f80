package saveddata

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/bedtest"
)

// cluster is a test-bed of this version with the saved cluster's name and addresses.
// Its peers do not run, so all that it knows comes from the data.
type cluster struct {
	*testing.T
	*release
	bed *testbed.Bed
}

var (
	theNode    = testbed.Victim{Kind: "node", Cluster: Cluster, Node: Node}
	theKVStore = testbed.Victim{Kind: "kvstore", Cluster: Cluster}
)

func startBed(t *testing.T, binary string, r *release) *testbed.Bed {
	options := testbed.Options{
		Dir: BedDir(r.version), Binary: binary, Clusters: []string{Cluster}, Nodes: 1, Ephemeral: true,
		NodeCredentials: r.hasNodeCredentials(), WorkloadIdentity: r.has("listed/svids.json"),
	}

	// The tests of another checkout may have the directory.
	var bed *testbed.Bed
	var err error
	testenv.Poll(10*time.Minute, func() bool {
		bed, err = testbed.Up(t.Context(), options)
		return !errors.Is(err, testbed.ErrAlreadyUp)
	})
	check(t, err)

	bedtest.RemoveIfKilled(t, bed.Dir())
	t.Cleanup(func() { check(t, bed.Down(context.Background())) })
	return bed
}

func (c cluster) path(parts ...string) string {
	return filepath.Join(c.bed.Dir(), Cluster, filepath.Join(parts...))
}

// erase stops the node and etcd, and leaves them only the release's configuration.
func (c cluster) erase() {
	// They may be down after a failed test. If etcd still runs, start fails.
	_ = c.bed.Kill(c.Context(), theNode)
	_ = c.bed.Kill(c.Context(), theKVStore)

	for _, name := range []string{
		"pki", "kvstore/data", "kvstore/kvstore.log",
		Node + "/state", Node + "/pki", Node + "/gossip.key", Node + "/join-token", Node + "/agent.log",
	} {
		check(c.T, os.RemoveAll(c.path(name)))
	}

	// Machines differ in where they mount cgroups.
	state, err := c.bed.State()
	check(c.T, err)
	cgroupRoot := regexp.MustCompile(`(?m)(cgroup: ).*/` + c.bed.ID() + `/`)
	config := cgroupRoot.ReplaceAllString(string(c.files["agent.yaml"]), "${1}"+state.CgroupRoot+"/")
	bedtest.WriteFile(c.T, c.path(Node, "agent.yaml"), config)
}

// placeFiles gives the node its saved files, and etcd its certificates.
func (c cluster) placeFiles() {
	for name, data := range c.files {
		if strings.HasPrefix(name, "pki/") {
			bedtest.WriteFile(c.T, c.path(name), string(data))
		}
		if strings.HasPrefix(name, "state/") || name == "gossip.key" {
			bedtest.WriteFile(c.T, c.path(Node, name), string(data))
		}
	}
}

func (c cluster) startEtcd() {
	check(c.T, c.bed.Start(c.Context(), theKVStore))
}

// bootNode starts the node with an empty kernel, and with what an administrator would
// give it to reach etcd.
func (c cluster) bootNode() {
	_, err := os.Stat(c.path(Node, "state"))
	isNew := err != nil

	switch {
	case !c.hasNodeCredentials():
		for _, name := range []string{"ca.crt", "agent.crt", "agent.key"} {
			data, err := os.ReadFile(c.path("pki", name))
			check(c.T, err)
			bedtest.WriteFile(c.T, c.path(Node, "pki", name), string(data))
		}
	case isNew:
		check(c.T, c.bed.GiveJoinToken(c.Context(), Cluster, api.JoinTokenRequest{Node: Node}))
	}
	check(c.T, c.bed.Nodes().Reboot(c.Context(), Cluster, Node))
}

// run runs the CLI. It returns the standard output even if the command fails.
func (c cluster) run(input string, args ...string) ([]byte, error) {
	var problems strings.Builder
	cmd := exec.CommandContext(c.Context(), c.bed.Internals().Binary(), args...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &problems

	out, err := cmd.Output()
	if err != nil {
		return out, fmt.Errorf("clustermesh %s: %w: %s", strings.Join(args, " "), err, &problems)
	}
	return out, nil
}

// command runs the CLI at the node, again while the cluster is still starting.
func (c cluster) command(input string, args ...string) {
	c.Helper()
	testenv.Succeeds(c.T, strings.Join(args, " "), func() error {
		_, err := c.run(input, append(args, "--dir", c.bed.Dir(), "--node", Place)...)
		return err
	})
}

func (c cluster) etcdAddress() string {
	state, err := c.bed.State()
	check(c.T, err)
	return state.Clusters[0].KVStore.Address.String() + ":2379"
}

func (c cluster) dialEtcd() *clientv3.Client {
	ca, err := ReadCA(c.path("pki"))
	check(c.T, err)
	client, err := ca.DialEtcd(c.bed.Internals().KVStoreNS(Cluster), []string{"https://" + c.etcdAddress()})
	check(c.T, err)
	return client
}
