package realnodes

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/dev/testenv"
	"causeway/internal/version"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/kubeadm/kubeadmtest"
	"causeway/testbed/internal/releases"
)

// installation is how a cluster's administrator runs Causeway.
type installation struct {
	kubeadm.Cluster
	// helm selects the chart instead of the CLI.
	helm bool
	// chained is the only setting that may differ from the defaults.
	chained bool
}

// upgradeURLs get traffic from every cluster.
var upgradeURLs = []string{l4URL, l7URL}

// TestUpgradeAndRollback has the previous release install a mesh. It is upgraded and
// rolled back under traffic, and then east is rebuilt from that release's backup.
func TestUpgradeAndRollback(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	testenv.RealNodes(t)
	helm3 := testenv.Helm(t, 3)
	helm4 := testenv.Helm(t, 4)
	east := kubeadm.Cluster{Name: "east", Nodes: 2}
	west := kubeadm.Cluster{Name: "west", Nodes: 2, Network: kubeadm.PTP, Storage: true}

	t.Run("cni by CLI and chained by Helm 4", func(t *testing.T) {
		upgradeAndRollBack(t, helm4, installation{Cluster: east}, installation{Cluster: west, helm: true, chained: true})
	})
	t.Run("cni by Helm 3 and chained by CLI", func(t *testing.T) {
		upgradeAndRollBack(t, helm3, installation{Cluster: east, helm: true}, installation{Cluster: west, chained: true})
	})
}

// build is one version's files.
type build struct{ version, image, chart string }

func upgradeAndRollBack(t *testing.T, helm string, east, west installation) {
	oldCLI := releases.Program(t, releases.Latest)
	newCLI := kubeadmtest.Binary(t)
	b := startBed(t, east.Cluster, west.Cluster)
	b.offerHelm(helm)
	mesh := []installation{east, west}
	peerOf := map[string]string{"east": "west", "west": "east"}
	backup := filepath.Join(t.TempDir(), "east.json")

	previous := b.push(oldCLI, version.Previous, releases.Chart(t, releases.Latest))
	b.stage("installation", func(b bed) {
		var installs errgroup.Group
		for _, in := range mesh {
			installs.Go(func() error { return in.deploy(b, "install", previous) })
		}
		b.must(installs.Wait())
		b.clustermesh("east", "connect", "--to", "west")

		for _, in := range mesh {
			in.applyWorkloads(b)
			in.applyClosing(b)
		}
		awaitTraffic(b, mesh)
		for _, in := range mesh {
			b.clustermesh(in.Name, "policy", "status", "--wait=2m")
			in.awaitClosures(b, peerOf[in.Name], previous)
		}
		b.clustermesh("east", "kvstore", "backup", backup)
	})

	current := b.push(newCLI, version.Number, "../../deploy/helm/causeway")
	change := func(name string, in installation, to build, do func(bed)) {
		b.stage(name+" of "+in.Name, func(b bed) {
			began := time.Now()
			do(b)
			b.wantAgentsOf(in.Name, to)
			awaitTraffic(b, mesh)
			in.awaitClosures(b, peerOf[in.Name], to)
			wantNoLoss(b, began)
			wantStrangersDenied(b, began)
		})
	}
	upgrade := func(name string, in installation) {
		change(name, in, current, func(b bed) { b.must(in.deploy(b, "upgrade", current)) })
	}

	for _, in := range mesh {
		b.part("dry run in "+in.Name, in.wantClosuresNamed)
		upgrade("upgrade", in)
	}
	for _, in := range mesh {
		change("rollback", in, previous, in.rollBack)
	}
	upgrade("second upgrade", west)

	b.stage("restore", func(b bed) {
		b.must(b.Rebuild(b.t.Context(), "east"))
		east.installWithOldCA(b, current, backup)
		b.t.Log(b.run("workstation", "clustermesh", "kvstore", "restore", backup, "--context", "east"))

		east.applyWorkloads(b)
		awaitTraffic(b, mesh)
	})
}

// offerHelm puts Helm on the workstation, without the user's own settings.
func (b bed) offerHelm(program string) {
	if filepath.IsAbs(program) {
		b.must(os.Symlink(program, b.Path("bin/helm")))
	}

	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "HELM_") {
			b.t.Setenv(name, "")
		}
	}
	for _, kind := range []string{"CACHE", "CONFIG", "DATA"} {
		b.t.Setenv("HELM_"+kind+"_HOME", b.t.TempDir())
	}
}

// push publishes a binary's image, and makes it the workstation's CLI.
func (b bed) push(binary, version, chart string) build {
	image, err := b.Push(b.t.Context(), binary)
	b.must(err)
	return build{version, image, chart}
}

// deploy runs "install" or "upgrade", with the CLI or Helm.
func (in installation) deploy(b bed, verb string, to build) error {
	command := fmt.Sprintf("clustermesh %s --context %s --image %s", verb, in.Name, to.image)
	chained := " --mode chained"
	if in.helm {
		command = fmt.Sprintf("helm %s causeway %s --kube-context %s -n causeway-system --create-namespace --wait %s"+
			" --set clusterName=%[3]s,image=%[5]s", verb, to.chart, in.Name, inTime, to.image)
		chained = ",mode=chained"
	}
	// The CLI keeps the installed options, whereas Helm needs all values again.
	if in.chained && (in.helm || verb == "install") {
		command += chained
	}

	b.t.Log(command)
	_, err := kubeadm.Output(b.command("workstation", strings.Fields(command)...))
	return err
}

func (in installation) rollBack(b bed) {
	b.t.Log(b.run("workstation", "clustermesh", "rollback", "--context", in.Name))
}

// installWithOldCA follows docs/use/backup.md.
func (in installation) installWithOldCA(b bed, to build, backup string) {
	pki := filepath.Join(b.t.TempDir(), "pki")
	b.run("workstation", "clustermesh", "kvstore", "restore", backup, "--extract-ca", pki)
	b.kubectl(in.Name, "create", "namespace", "causeway-system")
	b.kubectl(in.Name, "-n", "causeway-system", "create", "secret", "generic", "causeway-authority", "--from-file", pki)
	b.must(in.deploy(b, "install", to))
}

func (in installation) applyWorkloads(b bed) {
	b.apply(in.Name, "mesh.yaml", in.Name)
	b.apply(in.Name, "traffic.yaml", upgradeURLs)
	b.apply(in.Name, "stranger.yaml", nil)
}

// awaitTraffic waits until every client reaches both clusters, and status is ok.
func awaitTraffic(b bed, mesh []installation) {
	for _, in := range mesh {
		for _, workload := range []string{"daemonset/backend", "daemonset/traffic"} {
			b.kubectl(in.Name, "rollout", "status", workload, inTime)
		}
		b.awaitPods(in.Name)
	}

	for _, in := range mesh {
		for _, pod := range trafficPods(b, in.Name) {
			for _, url := range upgradeURLs {
				b.awaitServers(in.Name+"/"+pod, url, "east", "west")
			}
		}
	}
	b.awaitHealthy()
}

// wantAgentsOf waits for the rollout, because "helm --wait" accepts one that has
// not finished.
func (b bed) wantAgentsOf(cluster string, want build) {
	b.kubectl(cluster, "-n", "causeway-system", "rollout", "status", "daemonset/causeway-agent", inTime)
	pods := b.kubectl(cluster, "-n", "causeway-system", "get", "pods", "-l", "app.kubernetes.io/component=agent", "-o", "name")
	if len(strings.Fields(pods)) != len(b.Nodes(cluster)) {
		b.t.Fatalf("%s has the agents %q, want one on each node", cluster, pods)
	}

	for pod := range strings.FieldsSeq(pods) {
		got := b.kubectl(cluster, "-n", "causeway-system", "exec", pod, "--", "clustermesh", "version")
		if !strings.Contains(got, want.version) {
			b.t.Errorf("%s in %s runs %q, want %s", pod, cluster, got, want.version)
		}
	}
}

func wantStrangersDenied(b bed, since time.Time) {
	for _, c := range b.Clusters {
		var log string
		b.eventually("an attempt of the stranger in "+c.Name, func() error {
			log = b.kubectl(c.Name, "logs", "stranger", "--timestamps", sinceFlag(since))
			if log == "" {
				return errors.New("it has logged none")
			}
			return nil
		})
		if strings.Contains(log, `"east `) || strings.Contains(log, `"west `) {
			b.t.Errorf("the policy has admitted the stranger in %s:\n%s", c.Name, log)
		}
	}
}
