package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

func TestKubernetesHandoverWithKubeProxy(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Helm(t, 3)
	parallel(t)
	testMeshHandover(t, handoverSetup{network: testbed.NetworkCilium, twoNodes: []string{"east"}})
}

func TestKubernetesHandoverWithoutKubeProxy(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	parallel(t)
	testMeshHandover(t, handoverSetup{network: testbed.NetworkCiliumKPR})
}

func TestKubernetesHandoverWithNativeRoutingAndMCS(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	testenv.Tools(t, "dig")
	parallel(t)
	testMeshHandover(t, handoverSetup{network: testbed.NetworkCiliumKPR, native: true, mcs: true, twoNodes: []string{"east", "west"}})
}

// testMeshHandover moves two clusters from ClusterMesh to Causeway, back, and
// over for good. No allowed request may fail, and no denied one may pass. With
// kube-proxy, east loses its etcd, and Helm installs west.
func testMeshHandover(t *testing.T, setup handoverSetup) {
	h := &meshHandover{handoverBed: newHandoverBed(t, setup), kubeProxy: setup.network == testbed.NetworkCilium}
	h.moveUnderTraffic()
	if setup.mcs {
		h.checkAdoptedImports()
	}
}

func (h *meshHandover) moveUnderTraffic() {
	t := h.T
	defer h.startTraffic()()
	defer func() { stopTogether(slices.Concat(h.lasting, h.pinned)) }()
	h.holdConnections(viaClusterMesh)
	east := h.sides[0]
	h.pinned = append(h.pinned, h.hold(east.name, "host", "UDP", east.remoteOpen), h.hold(east.name, "confined", "TCP", east.localService))
	h.wantCarriers(viaClusterMesh, viaClusterMesh)
	ciliumsImports := h.mcsVersions()
	written := t.TempDir()
	for _, s := range h.sides {
		if out := h.step("migrate", "check", "--context", s.name, "--plan", "alongside",
			"--output-dir", filepath.Join(written, s.name)); !strings.Contains(out, "migrate mesh") {
			t.Error("the check does not mention migrate mesh")
		}
	}

	values, err := os.ReadFile(filepath.Join(written, "west", "values-alongside.yaml"))
	h.noError(err)
	if h.kubeProxy {
		h.helm(3, "west").install(string(values))
		h.kubectl("--context", "west", "-n", "causeway-system", "rollout", "status", "daemonset/causeway-agent", inTime)
	}
	install := []string{"--install", "--", "--etcd-members", "1"}
	h.interrupt("daemonset", "causeway-agent", install...)
	if out := h.migrate("standby", install...); strings.Contains(out, "next:") || strings.Count(out, "\n") > 60 {
		t.Error("--install prints the output of install or connect")
	}
	h.wantCarriers(viaClusterMesh, viaClusterMesh)
	h.wantHealthy()

	h.migrate("partial", "--service", "shop/shop")
	h.wantCarriers(viaClusterMesh, viaClusterMesh) // The other Services stay.
	if h.mcs {
		h.takeOverImports()
	}
	h.migrate("partial", "--service", "shop/*")
	h.wantCarriers(viaCauseway, viaClusterMesh)
	if h.kubeProxy {
		h.loseEtcd()
		h.wantCarriers(viaCauseway, viaClusterMesh)
	}
	h.migrate("active", "--all")
	h.wantCarriers(viaCauseway, viaCauseway)
	h.holdConnections(viaCauseway)

	h.migrate("standby", "--undo")
	h.wantCarriers(viaClusterMesh, viaClusterMesh)
	h.holdConnections(viaClusterMesh)

	h.interrupt("configmap", "causeway-handover", "--all")
	h.restartAgents() // The clusters may be at different stages meanwhile.
	h.migrate("active", "--all")
	h.wantCarriers(viaCauseway, viaCauseway)
	h.wantMCSUnchanged(ciliumsImports)
	h.finish()
	if h.mcs {
		h.returnImports()
		h.migrate("active", "--all")
		h.adoptImports()
	}
	ourImports := h.mcsVersions()

	t.Log(time.Now().Format(time.StampMilli), "disabling ClusterMesh")
	h.disableClusterMesh()
	h.wantCarriers(viaCauseway, viaCauseway)
	for _, s := range h.sides {
		if h.mcs {
			h.kubectl("--context", s.name, "-n", "kube-system", "patch", "configmap/cilium-config", "-p", `{"data": {"clustermesh-enable-mcs-api": "false"}}`)
		}
		if h.kubeProxy && s.name == "west" {
			h.helm(3, "west").upgrade(string(values), "--set", "standby=false")
			h.kubectl("--context", "west", "-n", "causeway-system", "rollout", "status", "daemonset/causeway-agent", inTime)
		} else {
			h.step("upgrade", "--context", s.name, "--standby=false")
		}
	}
	h.wantCarriers(viaCauseway, viaCauseway)
	h.wantHealthy()
	h.wantMCSUnchanged(ourImports)
}

type meshHandover struct {
	*handoverBed
	kubeProxy bool
	// These close the open connections. Lasting ones must survive everything.
	// Pinned ones cannot leave ClusterMesh, and must survive until --finish.
	lasting, pinned []func()
}

// step runs a command, and logs the time for comparison with failed requests.
func (h *meshHandover) step(args ...string) string {
	h.Helper()
	h.Log(time.Now().Format(time.StampMilli), args)
	return h.must(args...)
}

// migrate runs "migrate mesh", after which both clusters must report a stage.
func (h *meshHandover) migrate(stage string, args ...string) (output string) {
	h.Helper()
	output = h.step(migrateMesh(args...)...)
	var report []struct{ Stage string }
	out, err := h.program("clustermesh", migrateMesh("-o", "json")...).Output()
	if err != nil || json.Unmarshal(out, &report) != nil || len(report) != 2 || report[0].Stage != stage || report[1].Stage != stage {
		h.Errorf("want stage %s in both clusters, got error %v and:\n%s", stage, err, out)
	}
	return output
}

func (h *meshHandover) wantCarriers(service, podIP string) {
	h.Helper()
	for _, s := range h.sides {
		for _, path := range [][3]string{{"client", s.remoteService, service}, {"client-ip", s.remoteShop, podIP}} {
			client := path[0]
			address := path[1]
			want := path[2]
			if got := h.carrier(s.name, client, address); got != want {
				h.Errorf("%s reaches %s through %s, want %s", s.name, address, got, want)
			}
		}
	}
}

// holdConnections opens long-lived connections while one mesh carries everything.
func (h *meshHandover) holdConnections(carrier string) {
	h.Helper()
	for _, s := range h.sides {
		hold := func(client, protocol, address string, movable bool) {
			if stop := h.hold(s.name, client, protocol, address); movable || carrier == viaCauseway {
				h.lasting = append(h.lasting, stop)
			} else {
				h.pinned = append(h.pinned, stop)
			}
		}
		for _, protocol := range []string{"TCP", "UDP"} {
			hold("client-ip", protocol, s.remoteShop, true)
			// With kube-proxy, Cilium translates each packet to a cluster IP.
			hold("client", protocol, s.remoteService, !h.kubeProxy)
		}
		hold("host", "TCP", s.remoteOpen, false)
	}
}

// loseEtcd restarts an agent while east's etcd is empty. The stage must survive both.
func (h *meshHandover) loseEtcd() {
	backup := (&etcdBed{kube: h.kube}).backupFile()
	h.Log(time.Now().Format(time.StampMilli), "wiping east's etcd")
	restoreEtcd(h.kube, backup, func() {
		h.Log(time.Now().Format(time.StampMilli), "restarting the agent of east/node1")
		h.kubectl("--context", "east", "-n", "causeway-system", "delete", "pod",
			"-l", "app.kubernetes.io/component=agent", "--field-selector", "spec.nodeName=node1")
		h.eventually("the stage of the restarted agent", func() string {
			if out, _ := h.clustermesh("status", "--verbose", "--dir", h.bed.Dir(), "--node", "east/node1"); !strings.Contains(out, "partial (") {
				return "status prints " + out
			}
			return ""
		})
		h.wantCarriers(viaCauseway, viaClusterMesh)
	})
	h.wantHealthy()
}

func (h *meshHandover) restartAgents() {
	h.Log(time.Now().Format(time.StampMilli), "restarting the agents")
	for _, verb := range [][]string{{"restart"}, {"status", inTime}} {
		for _, s := range h.sides {
			h.kubectl(slices.Concat([]string{"--context", s.name, "-n", "causeway-system", "rollout"}, verb, []string{"daemonset/causeway-agent"})...)
		}
	}
}

// finish must be rejected while pinned connections are open, and name them.
func (h *meshHandover) finish() {
	out, err := h.clustermesh(migrateMesh("--finish", "--timeout", "15s")...)
	h.Logf("--finish with pinned connections:\n%s", out)
	if err == nil || !strings.Contains(out, h.sides[0].remoteOpen) {
		h.Errorf("--finish was not rejected for the connection to %s", h.sides[0].remoteOpen)
	}
	if !strings.Contains(out, h.sides[0].remoteOpen+", UDP") || h.kubeProxy != strings.Contains(out, "shop/confined") {
		h.Error("--finish must name the host's UDP socket and, if Cilium translates it, the connection to a local backend")
	}
	if strings.Contains(out, "clustermesh-apiserver") {
		h.Error("--finish waits for ClusterMesh's own connections")
	}
	stopTogether(h.pinned)
	if h.mcs != strings.Contains(out, "operator.extraArgs") {
		h.Error("--finish must ask to stop Cilium's MCS-API controller if, and only if, that runs")
	}
	if h.mcs {
		h.adoptImports()
	} else {
		h.migrate("finished", "--finish")
	}
}

func (h *meshHandover) wantHealthy() {
	h.Helper()
	for _, s := range h.sides {
		h.eventually("the status of "+s.name, func() string {
			if _, err := h.clustermesh("status", "--context", s.name); err != nil {
				return err.Error()
			}
			return ""
		})
	}
}
