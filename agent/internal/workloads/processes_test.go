package workloads

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestUnitOf(t *testing.T) {
	for cgroups, want := range map[string]string{
		"0::/system.slice/nginx.service\n":                                           "nginx.service",
		"1:cpu:/other.service\n0::/system.slice/system-db.slice/db@1.service/sub\n":  "db@1.service",
		"0::/user.slice/user-1000.slice/user@1000.service/app.slice/nginx.service\n": "user@1000.service",
		"0::/../system.slice/nginx.service\n":                                        "..",
		"0::/\n":                                                                     "",
	} {
		if got := unitOf(cgroups); got != want {
			t.Errorf("%q: got %q, want %q", cgroups, got, want)
		}
	}
}

func TestProcessRules(t *testing.T) {
	root := new(uint32(0))
	for name, c := range map[string]struct {
		rule   ProcessRule
		caller process
		want   bool
	}{
		"user":                    {ProcessRule{UID: root}, process{onHost: true}, true},
		"another user":            {ProcessRule{UID: root}, process{uid: 1, onHost: true}, false},
		"root of a container":     {ProcessRule{UID: root}, process{}, false},
		"unit, private network":   {ProcessRule{Unit: "a.service"}, process{uid: 1, unit: "a.service"}, true},
		"another unit":            {ProcessRule{Unit: "a.service"}, process{unit: "b.service", onHost: true}, false},
		"unit, but another user":  {ProcessRule{UID: root, Unit: "a.service"}, process{uid: 1, unit: "a.service"}, false},
		"a rule with no selector": {ProcessRule{}, process{onHost: true}, false},
	} {
		if got := c.rule.matches(c.caller); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestNamespaceNamedByAPIDIdentifiesNoPod(t *testing.T) {
	for path, want := range map[string]bool{t.TempDir(): true, "/proc/self/ns/net": false} {
		info, err := os.Stat(path)
		if got := (process{netns: info}).isIn(path); err != nil || got != want {
			t.Errorf("%s: got %t, %v", path, got, err)
		}
	}
}

func TestMachineSocketIdentifiesTheUser(t *testing.T) {
	n := newNode(t, "east", time.Hour)
	dir := t.TempDir()
	other := ProcessRule{UID: new(uint32(os.Geteuid() + 1)), Namespace: "ops", ServiceAccount: "other"}
	own := ProcessRule{UID: new(uint32(os.Geteuid())), Namespace: "ops", ServiceAccount: "backup"}
	n.stop()
	n.cfg.Socket = filepath.Join(dir, "s")
	n.cfg.Processes = []ProcessRule{other, own}
	n.start()
	if !hasPeerPidfd() {
		n.wantProblem("Linux 6.5")
		return
	}
	n.eventually(func() error {
		got, err := n.fetchAt(dir, "s")
		if err == nil && got.ID.String() != "spiffe://east.mesh/ns/ops/sa/backup" {
			t.Fatalf("got %s", got.ID)
		}
		return err
	})

	n.stop()
	n.check(os.Remove(n.cfg.Socket))
	n.cfg.Processes = []ProcessRule{other}
	n.start()
	n.eventually(func() error { _, err := os.Stat(n.cfg.Socket); return err })
	if got, err := n.fetchAt(dir, "s"); err == nil {
		t.Errorf("a user without a rule got %s", got.ID)
	}
}

func TestExitedProcessIsNotAlive(t *testing.T) {
	child := exec.Command("sleep", "infinity")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	pidfd, err := unix.PidfdOpen(child.Process.Pid, 0)
	running := checkAlive(pidfd)
	_ = child.Process.Kill()
	_ = child.Wait()
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pidfd)
	if exited := checkAlive(pidfd); running != nil || exited == nil {
		t.Errorf("got %v while it ran, and %v afterwards", running, exited)
	}
}
