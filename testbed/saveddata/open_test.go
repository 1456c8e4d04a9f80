package saveddata

import (
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/internal/problem"
	"causeway/testbed/internal/bedtest"
)

// TestSavedData starts this version's etcd and agent on the data of the first and the
// latest release, and compares what the CLI lists with what that release listed.
func TestSavedData(t *testing.T) {
	testenv.Merge(t, testenv.Upgrade)
	openReleases(t, []string{versions(t)[0], latestVersion(t)})
}

func TestSavedDataOfTheReleasesBetween(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	testenv.WithoutRace(t, "the product runs in other processes")
	all := versions(t)
	openReleases(t, all[1:len(all)-1])
}

func openReleases(t *testing.T, releases []string) {
	testenv.Bed(t)
	bedtest.SaveCPU()

	// Unlike "go build", "go run" has the binary in its cache. cp copies it out.
	binary := filepath.Join(t.TempDir(), "clustermesh")
	build := exec.CommandContext(t.Context(), "go", "run", "-exec", "cp", "causeway/cmd/clustermesh", binary)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building clustermesh: %v\n%s", err, out)
	}

	for _, version := range releases {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			r := readRelease(t, version)
			r.renew(t)
			bed := startBed(t, binary, r)

			run := func(name string, open func(cluster)) {
				t.Run(name, func(t *testing.T) {
					bedtest.KeepLogs(t, bed.Dir())
					c := cluster{t, r, bed}
					c.erase()
					open(c)
				})
			}
			run("whole", cluster.openWhole)
			run("state directory", cluster.openStateDirectory)
			if r.has("backup.json") {
				run("backup", cluster.restoreBackup)
			}
		})
	}
}

// Keys that hold what an administrator applied. The CLI lists only part of them.
var (
	policyKeys  = regexp.MustCompile(`/policy/declared/[A-Z]`)
	gatewayKeys = regexp.MustCompile(`/gateway/objects/(Gateway|HTTPRoute|Ingress|RoutePolicy)/`)
	peerKeys    = regexp.MustCompile(`/v1/peers/`)
	otherKeys   = regexp.MustCompile(`/(objects/Secret|policy/keys|credentials/revoked|clusterips)/|/identities/east/policy/`)
	// workloadKeys are in neither a state directory nor a backup.
	workloadKeys = regexp.MustCompile(`/(workload-ca|jwt-signing-keys|trust-bundle)$`)
)

func (c cluster) openWhole() {
	c.placeFiles()
	c.loadEtcd()
	c.startEtcd()
	c.bootNode()

	// Until the agent has synced, it lists its own copies and not etcd's.
	c.wantNothingRejected()
	c.wantFacts(slices.Concat(facts, peerFacts), func(f fact) bool { return f.cluster != "west" || c.isInState(f) })
	c.wantKeys(policyKeys, gatewayKeys, otherKeys, peerKeys, workloadKeys)
	c.wantNothingRejected()
	if c.version == latestVersion(c.T) {
		c.wantStatusFields()
	}
}

// openStateDirectory starts the node while etcd is down, and then an empty etcd.
func (c cluster) openStateDirectory() {
	c.placeFiles()
	c.bootNode()
	c.wantFacts(peerFacts, func(f fact) bool { return c.isInState(f) && f.listing != "policies" }) // That needs etcd.

	c.startEtcd()
	if c.has("state/policies.json") {
		c.wantKeys(policyKeys)
	}

	// Status reports the Services and gateway objects that only a restore puts back.
	lost := []string{problem.Etcd, problem.Gateway}
	if c.has("state/gateway-objects.json") {
		// A node never saves a Secret, and translates nothing until it is applied again.
		i := slices.IndexFunc(c.etcd.Keys, func(k Key) bool { return strings.Contains(k.Key, "/objects/Secret/") })
		c.command(c.etcd.Keys[i].Text, "gateway", "apply", "-f", "-")
		c.wantKeys(gatewayKeys)
		lost = []string{problem.Etcd}
	}

	// A record without an intent may be of a peer that was disconnected while the node
	// was down, so it lasts only until etcd responds, as in the releases that wrote it.
	kept := facts
	if c.has("state/peers/_intent/intent.json") {
		c.wantKeys(peerKeys)
		kept = slices.Concat(facts, peerFacts)
	}
	c.wantFacts(kept, c.isInState)
	c.wantNothingRejected(lost...)
}

// restoreBackup follows the manual's steps for a cluster that has lost everything.
func (c cluster) restoreBackup() {
	backup := filepath.Join(dataDir, c.version, "backup.json")
	_, err := c.run("", "kvstore", "restore", backup, "--extract-ca", c.path("pki"))
	check(c.T, err)
	c.startEtcd()
	c.bootNode()
	c.command("", "kvstore", "restore", backup)

	c.wantFacts(slices.Concat(facts, peerFacts), func(f fact) bool { return f.inBackup })
	c.wantKeys(policyKeys, gatewayKeys, otherKeys, peerKeys)
	c.wantNothingRejected()
}

func (c cluster) isInState(f fact) bool { return f.file != "" && c.has(path.Join("state", f.file)) }
