package realnodes

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/transcript"
)

var indentedBlock = regexp.MustCompile(`(?m)(^    .*\n)+`)

// TestREADME types the README's installation on default kubeadm clusters, of
// which one has a pod network. Its Service must then spread and fail over.
func TestREADME(t *testing.T) {
	testenv.Merge(t, testenv.Nodes)
	testenv.RealNodes(t)
	b := startBed(t, kubeadm.Cluster{Name: "east"}, kubeadm.Cluster{Name: "west", Network: kubeadm.PTP})
	r := newReader(b)

	_, section, _ := strings.Cut(readPage(b, "README.md"), "\n## Installation\n")
	section, _, _ = strings.Cut(section, "\n## ")
	blocks := indentedBlock.FindAllString(section, -1)
	if len(blocks) != 2 {
		t.Fatalf("the section Installation has %d blocks, want one that installs and one that annotates", len(blocks))
	}

	for line := range strings.Lines(blocks[0]) {
		r.enter(b, strings.TrimSpace(line))
	}

	// The README assumes that the reader has a Service.
	for _, c := range b.Clusters {
		b.kubectl(c.Name, "apply", "-f", checkout+"/examples/shop/app.yaml")
		b.kubectl(c.Name, "-n", "shop", "create", "configmap", "cluster", "--from-literal", "name="+c.Name)
	}
	for line := range strings.Lines(blocks[1]) {
		r.enter(b, strings.TrimSpace(line))
	}

	// The requests share a connection, so only the proxy can spread them.
	allClientsGet := func(counts ...string) {
		for _, c := range b.Clusters {
			r.enter(b, "sh examples/shop/requests.sh "+c.Name+" keep-alive", counts...)
		}
	}
	allClientsGet("~50 east", "~50 west")
	b.awaitHealthy()

	b.kubectl("east", "-n", "shop", "scale", "deploy/cart", "--replicas=0")
	allClientsGet("100 west")

	b.kubectl("east", "-n", "shop", "scale", "deploy/cart", "--replicas=1")
	b.kubectl("west", "-n", "shop", "scale", "deploy/cart", "--replicas=0")
	allClientsGet("100 east")
}

// guideTasks are the tasks that start from the shared Service, and need neither
// a registry nor a VM.
var guideTasks = []string{"failover", "canary", "l7", "default-deny", "gateway", "scope", "drain", "diagnose"}

// The gateway's page asks for unused addresses on the nodes' subnet.
const (
	pagePool    = "192.0.2.128/28"
	addressPool = "172.18.0.128/28"
)

func followTasks(b bed, r reader, names ...string) {
	for _, name := range names {
		b.stage(name, func(b bed) {
			steps, undo := taskSteps(b, name)
			r.follow(b, slices.Concat(steps, undo)...)
		})
	}
}

// TestGuide types the manual's tasks in cni mode, beside kube-proxy.
func TestGuide(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	testenv.Tools(t, "curl")
	b := startBed(t, kubeadm.Cluster{Name: "east"}, kubeadm.Cluster{Name: "west"})
	r := newReader(b, pagePool, addressPool)

	var undoAll []transcript.Step
	for _, name := range []string{"install", "connect", "share"} {
		steps, undo := taskSteps(b, name)
		r.follow(b, steps...)
		undoAll = append(undo, undoAll...)
	}
	followTasks(b, r, guideTasks...)
	followTasks(b, r, "backup")
	r.follow(b, undoAll...)
}

var kindLoad = regexp.MustCompile(`^kind load image-archive (\S+) --name (\w+)$`)

// TestKindPage types the steps for kind, and then the other tasks in chained
// mode. The bed stands in for the kind command.
func TestKindPage(t *testing.T) {
	testenv.Release(t, testenv.Nodes)
	testenv.RealNodes(t)
	testenv.Tools(t, "curl")
	b := startBed(t,
		kubeadm.Cluster{Name: "east", Network: kubeadm.PTP, Storage: true},
		kubeadm.Cluster{Name: "west", Network: kubeadm.PTP, Storage: true})
	r := newReader(b, pagePool, addressPool)
	for _, c := range b.Clusters {
		b.run("workstation", "kubectl", "config", "rename-context", c.Name, "kind-"+c.Name)
	}

	follow := func(steps []transcript.Step) {
		for _, step := range steps {
			load := kindLoad.FindStringSubmatch(step.Command)
			switch {
			case load != nil:
				archive, err := r.shell(b, "printf %s "+load[1])
				b.must(err)
				b.must(b.Node(load[2]+"-1").Load(t.Context(), archive))
			case !strings.HasPrefix(step.Command, "kind "):
				r.follow(b, step)
			}
		}
	}

	steps, undo := taskSteps(b, "kind")
	follow(steps)
	followTasks(b, r, guideTasks...)
	follow(undo)
}
