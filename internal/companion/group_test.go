package companion

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
)

func TestGroupWithoutCgroup(t *testing.T) {
	g := &Group{Memory: 1000 << 20, CPUWeight: 100}
	log := Log{Path: filepath.Join(t.TempDir(), "log"), Largest: 100}
	cmd := exec.Command("sh", "-c", "echo $GOMEMLIMIT")
	if _, err := g.Start(cmd, log); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	if log.LastWords(0) != "629145600" {
		t.Errorf("its GOMEMLIMIT is %s", log.LastWords(0))
	}
	now := time.Now()
	for i := range 4 {
		g.Failed(now, "it exited")
		if s := g.Status(now); s.Flapping != (i >= 2) || s.OOMKilled || s.MemoryLimit != 0 || len(s.Missing) != 2 {
			t.Errorf("after %d restarts: %+v", i+1, s)
		}
	}
	if s := g.Status(now.Add(restartWindow)); s.Flapping || s.Restarts != 4 {
		t.Errorf("later: %+v", s)
	}
}

// nodeCgroup returns a cgroup that stands for the root of a node.
func nodeCgroup(t *testing.T) string {
	const root cgroup = "/sys/fs/cgroup"
	if len(root.missing()) > 0 {
		testenv.KernelLacks(t, "the cpu or memory controller in cgroup v2")
	}
	dir, err := os.MkdirTemp(string(root), "causeway-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, name := range []string{"causeway/proxy", "causeway/wireguard", "causeway", "kubepods.slice", ""} {
			os.Remove(filepath.Join(dir, name))
		}
	})
	cgroup(dir).create()
	pods := cgroup(filepath.Join(dir, "kubepods.slice"))
	pods.create()
	if len(pods.missing()) > 0 {
		testenv.KernelLacks(t, "delegated cgroup controllers")
	}
	pods.setWeight(2500)
	return dir
}

func TestOOMKillSparesOtherProcesses(t *testing.T) {
	testenv.Default(t)
	testenv.Root(t)
	root := nodeCgroup(t)
	log := Log{Path: filepath.Join(t.TempDir(), "log"), Largest: 100}
	proxy := &Group{Cgroup: root + "/causeway/proxy", Memory: 32 << 20, CPUWeight: DefaultCPUWeight(root)}
	wireGuard := &Group{Cgroup: root + "/causeway/wireguard", Memory: 32 << 20}
	start := func(g *Group, script string) *exec.Cmd {
		cmd := exec.Command("sh", "-c", script)
		if _, err := g.Start(cmd, log); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
		return cmd
	}
	others := []*exec.Cmd{start(wireGuard, "exec sleep 600"), start(proxy, "exec sleep 600")}
	cgroup(proxy.Cgroup).write("memory.swap.max", 0)
	if start(proxy, "exec dd if=/dev/zero of=/dev/null bs=128M count=1").Wait() == nil {
		t.Fatal("a process has used four times its limit")
	}
	now := time.Now()
	if reason := proxy.Failed(now, "it exited"); !strings.Contains(reason, "OOM") || !proxy.Status(now).OOMKilled {
		t.Errorf("the reason is %q", reason)
	}
	for i, g := range []*Group{wireGuard, proxy} {
		if Command(others[i].Process.Pid) == nil || g.Failed(now, "it exited") != "it exited" {
			t.Errorf("the OOM kill has affected another process in %s", g.Cgroup)
		}
	}
	if got := cgroup(root).number("causeway/cpu.weight"); got != 833 {
		t.Errorf("beside pods with a weight of 2500, companions have %d", got)
	}
}
